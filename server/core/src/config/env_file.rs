//! The `.env` file, as people write it and as other programs share it.
//!
//! `dotenvy` reads it. Before that, a value with spaces or a lone quote gets the quotes that
//! `dotenvy` wants. An error names the line and never a value, which may be a secret.

use std::io;

use encoding_rs::UTF_8;
use zeroize::Zeroizing;

use super::secrets::is_credential;

/// What a file says.
pub(super) struct EnvFile {
    /// Names and values, in order.
    pub(super) variables: Vec<(String, String)>,
    /// The name and a warning for each of our variables that has lost a part of what was written.
    pub(super) doubts: Vec<(String, String)>,
}

pub(super) fn parse(bytes: &[u8]) -> io::Result<EnvFile> {
    let mut text = Zeroizing::new(UTF_8.decode(bytes).0.into_owned());
    if !text.contains('\n') {
        // Lines that end with a carriage return alone.
        text = Zeroizing::new(text.replace('\r', "\n"));
    }
    let lines: Vec<&str> = text.lines().collect();
    let mut whole = Zeroizing::new(String::new());
    let mut at = 0;
    let mut doubts = Vec::new();
    while let Some(line) = lines.get(at) {
        let refuse = |reason: &str| {
            let text = format!("line {} {reason}", at + 1);
            Err(io::Error::new(io::ErrorKind::InvalidData, text))
        };
        if line.trim().is_empty() {
            at += 1;
            continue;
        }
        let is_ours = is_ours(line);
        if line.contains('\0') || is_ours && line.contains(char::REPLACEMENT_CHARACTER) {
            return refuse("is not UTF-8 text");
        }
        let (entry, count) = match entry(&lines[at..]) {
            Some(found) => found,
            None if is_ours || !line.contains('=') => {
                return refuse(
                    "is not NAME=value, opens a quote that is never closed, or has a $ that needs \
                     single quotes",
                );
            }
            None => (Zeroizing::default(), 1),
        };
        if is_ours && let Some((name, written)) = entry.split_once('=') {
            let name = name.split_whitespace().next_back().unwrap_or_default();
            if let Some(loss) = loss(name, written.trim(), &whole) {
                let doubt = format!(
                    "line {}: {name} is not read as it is written: {loss}. Single quotes around \
                     the value keep all of it",
                    at + 1
                );
                doubts.push((name.to_owned(), doubt));
            }
        }
        whole.push_str(&entry);
        whole.push('\n');
        at += count;
    }
    let entries = dotenvy::from_read_iter(whole.as_bytes()).collect::<Result<_, _>>();
    let variables =
        entries.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it does not parse"))?;
    Ok(EnvFile { variables, doubts })
}

/// Describes the part of a value that `dotenvy` removes, if the user probably did not intend that.
/// `above` is the file so far, whose variables the value may name.
fn loss(name: &str, written: &str, above: &str) -> Option<&'static str> {
    let is_credential = is_credential(name);
    let mut quote = None;
    let mut letters = written.char_indices();
    while let Some((at, letter)) = letters.next() {
        let rest = &written[at + letter.len_utf8()..];
        match (quote, letter) {
            (Some(open), _) if letter == open => quote = None,
            (Some('\''), _) => {}
            (_, '\\') => drop(letters.next()),
            (_, '$') => {
                let braced = rest
                    .strip_prefix('{')
                    .and_then(|rest| rest.split('}').next());
                let bare = rest.split(|letter: char| !letter.is_alphanumeric()).next();
                let variable = braced.or(bare).unwrap_or_default();
                let is_meant = !is_credential
                    || braced.is_some()
                    || written.strip_prefix('$') == Some(variable);
                if !(is_meant && is_set(variable, above)) {
                    return Some(
                        "a $ and the word behind it are replaced by a variable, or dropped",
                    );
                }
            }
            (None, '"' | '\'') if is_credential && at > 0 => return Some("its quotes are dropped"),
            (None, '"' | '\'') => quote = Some(letter),
            (None, ' ' | '\t') => {
                // An intended comment usually has a space after its `#`.
                let comment = rest.trim_start().strip_prefix('#')?;
                let is_cut = is_credential && !comment.starts_with([' ', '#']);
                return is_cut.then_some("a # behind a space begins a comment");
            }
            _ => {}
        }
    }
    None
}

fn is_set(variable: &str, above: &str) -> bool {
    let mut entries = dotenvy::from_read_iter(above.as_bytes()).flatten();
    std::env::var_os(variable).is_some() || entries.any(|(name, _)| name == variable)
}

fn is_ours(line: &str) -> bool {
    let name = line.trim_start().trim_start_matches("export ").trim_start();
    name.starts_with("IGGY_") || name.starts_with("RUST_LOG")
}

fn parses(text: &str) -> bool {
    dotenvy::from_read_iter(text.as_bytes()).all(|entry| entry.is_ok())
}

/// The first entry in a form that parses, and how many lines it has.
fn entry(lines: &[&str]) -> Option<(Zeroizing<String>, usize)> {
    let mut text = Zeroizing::new(lines[0].to_owned());
    if parses(&text) {
        return Some((text, 1));
    }
    let (name, value) = lines[0].split_once('=')?;
    if value.trim_start().starts_with(['"', '\'']) {
        for (line, count) in lines[1..].iter().zip(2..) {
            text.push('\n');
            text.push_str(line);
            if line.contains(['"', '\'']) && parses(&text) {
                return Some((text, count));
            }
        }
        return None;
    }
    let value = value
        .split_once(" #")
        .map_or(value, |(value, _)| value)
        .trim();
    *text = format!(
        "{name}=\"{}\"",
        value.replace('\\', "\\\\").replace('"', "\\\"")
    );
    parses(&text).then_some((text, 1))
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn values_are_read_as_people_write_them() {
        let cases: [(&[u8], &str); 13] = [
            (b"\xff\xfeI\0G\0G\0Y\0_\0A\0=\0\xe9\0\r\0\n\0", "é"),
            (b" \t \n  # a comment\nIGGY_A=1\n  ", "1"),
            (b"\xc2\xa0\n  IGGY_A=1", "1"),
            (b"# a comment\rIGGY_A=2 MB\r", "2 MB"),
            (b"IGGY_A=2 MB", "2 MB"),
            (b"\xef\xbb\xbfexport IGGY_A = 2 MB # a comment\r\n", "2 MB"),
            (b"APP_NAME=My Shop\nIGGY_A=1", "1"),
            (b"APP=Bob's\nIGGY_A=1\nOTHER=it's", "1"),
            (b"my-key=caf\xe9\nAPP=\"open\n\n# it's\nIGGY_A=1", "1"),
            (br#"IGGY_A=a "b\ c"#, r#"a "b\ c"#),
            (b"IGGY_A=\"two\nlines\"", "two\nlines"),
            (b"IGGY_A='$not a variable'", "$not a variable"),
            (
                b"BIPLANE_TEST_UNIT=MB\nIGGY_A=2 ${BIPLANE_TEST_UNIT}",
                "2 MB",
            ),
        ];
        for (bytes, value) in cases {
            let found = parse(bytes).unwrap().variables;
            assert!(
                found.contains(&("IGGY_A".to_owned(), value.to_owned())),
                "{found:?}"
            );
        }
    }

    #[test]
    fn an_error_names_the_line_and_no_value() {
        for line in [
            &b"IGGY_A=\"hunter2"[..],
            b"hunter2 alone",
            b"IGGY_A=hunter2\xe9",
            b"h\0=\0",
        ] {
            let error = parse(&[b"A=1\n\n", line].concat())
                .err()
                .unwrap()
                .to_string();
            assert!(
                error.starts_with("line 3 ") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
