//! Every citation of the protocol reference (`docs/spec`), and every relative link of a Markdown
//! file, leads somewhere, and the manual keeps its bounds.
//!
//! A citation is "chapter 06 section 15.3" or one of its variants, also across the lines of a
//! comment. A section without a chapter is checked only inside the reference, where it means the
//! same chapter.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::tidy::{report, root};

/// Files that may hold citations.
const TEXT_FILES: &[&str] = &["rs", "md", "toml", "py", "sh", "txt", "yaml", "html"];

/// Every file below `folder` with one of these extensions. Build output, data and hidden folders
/// are left out.
fn files(folder: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            if !name.starts_with('.') && !matches!(name.as_str(), "target" | "biplane-data") {
                found.extend(files(&path, extensions));
            }
        } else if path
            .extension()
            .is_some_and(|extension| extensions.iter().any(|wanted| extension == *wanted))
        {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn read(path: &Path) -> String {
    let bytes = fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The lines of a Markdown text outside of fenced code, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        !fence && !fenced
    })
}

fn headings(text: &str) -> impl Iterator<Item = &str> {
    prose(text).filter_map(|(_, line)| {
        let rest = line.strip_prefix('#')?;
        rest.trim_start_matches('#').strip_prefix(' ')
    })
}

// Citations

/// A chapter, or a section of one.
#[derive(Debug, PartialEq)]
struct Citation {
    line: usize,
    chapter: String,
    section: Option<String>,
}

/// Words, numbers such as `15.3`, and single marks, with their lines. Comment markers at the start
/// of a line are dropped, so that a citation may wrap.
fn tokens(text: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let mut rest = line.trim_start().trim_start_matches(['/', '!', '#', '>']);
        loop {
            rest = rest.trim_start();
            let Some(first) = rest.chars().next() else {
                break;
            };
            let length = if first.is_alphanumeric() {
                let end = rest.find(|c: char| !c.is_alphanumeric() && c != '.');
                rest[..end.unwrap_or(rest.len())]
                    .trim_end_matches('.')
                    .len()
            } else {
                first.len_utf8()
            };
            found.push((number, &rest[..length]));
            rest = &rest[length..];
        }
    }
    found
}

fn is_chapter(token: &str) -> bool {
    token.len() == 2 && token.bytes().all(|byte| byte.is_ascii_digit())
}

/// `15.3`, or a test vector such as `V3`. A leading zero makes a number a chapter.
fn is_section(token: &str) -> bool {
    let number = token.strip_prefix(['V', 'T']).unwrap_or(token);
    number.starts_with(|c| matches!(c, '1'..='9'))
        && number.chars().all(|c| c.is_ascii_digit() || c == '.')
}

fn is_word(token: &str, singular: &str) -> bool {
    let token = token.strip_suffix('s').unwrap_or(token);
    token.eq_ignore_ascii_case(singular)
}

/// The items of a list such as "2.2, 3 and 16" or "3 to 5" that starts at `*at`, which moves
/// behind its last item.
fn list<'a>(words: &[&'a str], at: &mut usize, is_item: fn(&str) -> bool) -> Vec<&'a str> {
    let mut items = Vec::new();
    let mut next = *at;
    while let Some(item) = words.get(next).filter(|word| is_item(word)) {
        items.push(*item);
        *at = next + 1;
        let joints = words[*at..]
            .iter()
            .take_while(|word| matches!(**word, "," | "and" | "or" | "to" | "–"));
        match joints.count() {
            0 => break,
            count => next = *at + count,
        }
        next += usize::from(words.get(next) == Some(&"§"));
    }
    items
}

/// The citations of a text. `own` is its chapter, if it is one.
fn citations(text: &str, own: Option<&str>) -> Vec<Citation> {
    let (lines, words): (Vec<_>, Vec<_>) = tokens(text).into_iter().unzip();
    let word = |at: usize| words.get(at).copied().unwrap_or_default();
    let opens_sections = |at: usize| is_word(word(at), "section") || word(at) == "§";
    let mut found = Vec::new();
    let mut at = 0;
    while at < words.len() {
        let line = lines[at];
        let chapters = if is_word(word(at), "chapter") {
            at += 1;
            list(&words, &mut at, is_chapter)
        } else if is_chapter(word(at)) && word(at + 1) == "§" {
            list(&words, &mut at, is_chapter)
        } else if let Some(own) = own.filter(|_| opens_sections(at)) {
            vec![own]
        } else {
            // The sections of an RFC are not ours.
            at += if word(at) == "RFC" { 3 } else { 1 };
            continue;
        };
        let Some((last, others)) = chapters.split_last() else {
            continue;
        };
        at += usize::from(word(at) == "," && opens_sections(at + 1));
        // Without the word "section", only `2.11` or `V3` is certain to be one.
        let bare = is_section(word(at)) && word(at).parse::<u32>().is_err();
        let named = opens_sections(at);
        at += usize::from(named);
        let sections = if named || bare {
            list(&words, &mut at, is_section)
        } else {
            Vec::new()
        };
        let mut cite = |chapter: &str, section: Option<&str>| {
            found.push(Citation {
                line,
                chapter: chapter.to_owned(),
                section: section.map(str::to_owned),
            });
        };
        for chapter in others {
            cite(chapter, None);
        }
        if sections.is_empty() {
            cite(last, None);
        }
        for section in sections {
            cite(last, Some(section));
        }
    }
    found
}

/// The number of the chapter that this file is, if it is one.
fn chapter_of(file: &Path) -> Option<&str> {
    let (number, _) = file.file_name()?.to_str()?.split_once('-')?;
    (file.parent()?.ends_with("docs/spec") && is_chapter(number)).then_some(number)
}

/// The numbers of a chapter's headings, and of its paragraphs that begin with one in bold.
fn sections(text: &str) -> BTreeSet<String> {
    let bold = prose(text).filter_map(|(_, line)| line.strip_prefix("**"));
    headings(text)
        .chain(bold)
        .filter_map(|title| tokens(title).first().map(|(_, word)| (*word).to_owned()))
        .filter(|word| is_section(word))
        .collect()
}

#[test]
fn every_citation_names_a_section_of_the_reference() {
    let files = files(&root(), TEXT_FILES);
    let reference: BTreeMap<_, _> = files
        .iter()
        .filter_map(|file| Some((chapter_of(file)?, sections(&read(file)))))
        .collect();
    let mut problems = Vec::new();
    let mut in_code = 0;
    for file in &files {
        // The examples below are wrong on purpose.
        if file.ends_with("server/tests/references.rs") {
            continue;
        }
        for citation in citations(&read(file), chapter_of(file)) {
            in_code += usize::from(file.extension().is_some_and(|kind| kind == "rs"));
            let place = format!("{}:{}", file.display(), citation.line);
            let chapter = &citation.chapter;
            match (reference.get(chapter.as_str()), &citation.section) {
                (None, _) => problems.push(format!("{place}: no chapter {chapter}")),
                (Some(known), Some(section)) if !known.contains(section) => {
                    problems.push(format!("{place}: no section {section} in {chapter}"));
                }
                _ => {}
            }
        }
    }
    report(&problems);
    assert!(in_code > 0, "no citation was found in the code");
}

#[test]
fn citations_are_read_in_all_their_forms() {
    for (text, own, expected) in [
        ("(Chapter 06 section 15.3).", None, "06/15.3"),
        ("//! (chapter\n//! 06 section\n//! 15.3)", None, "06/15.3"),
        ("chapter 06 sections 2.2 and 16", None, "06/2.2 06/16"),
        (
            "chapter 05,\n/// sections 3, 4, and 5",
            None,
            "05/3 05/4 05/5",
        ),
        ("chapters 01, 05 and 99: all", None, "01/ 05/ 99/"),
        (
            "chapter 03 sections 7 and 9, chapter 04",
            None,
            "03/7 03/9 04/",
        ),
        ("chapter 04 2.11; chapter 02 V3:", None, "04/2.11 02/V3"),
        ("chapter 06 section 22 row 9", None, "06/22"),
        (
            "02 §10.6, §11, 07 §12.3",
            Some("10"),
            "02/10.6 02/11 07/12.3",
        ),
        ("chapter 03 §12", None, "03/12"),
        ("see §4.2 and section 5", Some("05"), "05/4.2 05/5"),
        ("RFC 8446 §7.5", Some("02"), ""),
        ("the chapter has section 7", None, ""),
    ] {
        let found: Vec<_> = citations(text, own)
            .into_iter()
            .map(|found| format!("{}/{}", found.chapter, found.section.unwrap_or_default()))
            .collect();
        assert_eq!(found.join(" "), expected, "{text}");
    }
}

// Links

/// The anchors that GitHub gives to the headings of a page.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for heading in headings(text) {
        let name: String = heading
            .trim()
            .to_lowercase()
            .replace(' ', "-")
            .chars()
            .filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_'))
            .collect();
        let mut anchor = name.clone();
        let mut repeats = 0;
        while !found.insert(anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
    }
    found
}

/// The targets of the relative links and pictures of a page, with their lines.
fn links(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (number, line) in prose(text) {
        let line: String = line.split('`').step_by(2).collect();
        let inline = line.split("](").skip(1);
        let defined = line
            .strip_prefix('[')
            .and_then(|rest| rest.split_once("]: "))
            .map(|(_, target)| target);
        for rest in inline.chain(defined) {
            let target = rest.split([')', ' ']).next().unwrap_or_default();
            if !target.contains(':') {
                found.push((number, target.to_owned()));
            }
        }
    }
    found
}

/// What is wrong with a link of `page`, if anything.
fn broken(page: &Path, link: &str) -> Option<&'static str> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match path {
        "" => page.to_owned(),
        path => page.with_file_name("").join(path),
    };
    if !target.exists() {
        return Some("no such file");
    }
    let is_page = target.extension().is_some_and(|kind| kind == "md");
    (is_page && !anchor.is_empty() && !anchors(&read(&target)).contains(anchor))
        .then_some("no such heading")
}

#[test]
fn every_relative_link_leads_to_a_file_and_a_heading() {
    let mut problems = Vec::new();
    for page in files(&root(), &["md"]) {
        for (line, link) in links(&read(&page)) {
            if let Some(problem) = broken(&page, &link) {
                problems.push(format!("{}:{line}: {link}: {problem}", page.display()));
            }
        }
    }
    report(&problems);
}

#[test]
fn links_and_anchors_are_read_as_a_browser_would() {
    let page = "# The `recover` commands\n## 2.4 Links, twice\n## 2.4 Links, twice\n\
                [a](a.md#x) ![b](b.png \"B\") [c](https://example.org) `[d](d.md)`\n\
                ```\n# no heading [e](e.md)\n```\n[f]: f.md\n";
    let targets: Vec<_> = links(page).into_iter().map(|(_, link)| link).collect();
    assert_eq!(targets, ["a.md#x", "b.png", "f.md"]);
    assert_eq!(
        Vec::from_iter(anchors(page)),
        ["24-links-twice", "24-links-twice-1", "the-recover-commands"]
    );

    let readme = root().join("README.md");
    assert_eq!(broken(&readme, "#biplane"), None);
    assert_eq!(broken(&readme, "docs/spec"), None);
    assert_eq!(broken(&readme, "#nowhere"), Some("no such heading"));
    assert_eq!(broken(&readme, "nowhere.md"), Some("no such file"));
}

// The manual

/// The README and the pages directly in `docs`. Its folders hold the reference and the pages for
/// developers.
fn manual() -> Vec<PathBuf> {
    let docs = root().join("docs");
    let mut pages = files(&docs, &["md"]);
    pages.retain(|page| page.parent() == Some(&docs));
    pages.push(root().join("README.md"));
    pages
}

#[test]
fn the_manual_names_no_commit_and_leaves_the_first_release_to_the_reference() {
    let mut problems = Vec::new();
    for page in manual() {
        for release in [
            "4cede9d", "cd12588", "bd87ee8", "19b5dbe", "23503f6", "022334e", "9fb1b31", "6acfdb7",
            "630f348", " 0.1.0",
        ] {
            if read(&page).contains(release) {
                problems.push(format!("{}: {release}", page.display()));
            }
        }
    }
    report(&problems);
}
