//! A file as people, editors and Windows save it gives the same plan, or an error with its line.

use super::SHOP;
use crate::commands::site::{Site, assert_fails, feed};

fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes_of).collect()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn other_spellings_give_the_same_plan() {
    let site = Site::start(1);
    let plan = site.plan(SHOP);
    let marked = format!("\u{feff}{SHOP}");
    let (topic, user) = SHOP.split_once("\n\n").unwrap();
    let mut files = vec![
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        marked.into(),
        SHOP.trim_end().into(),
        format!("{user}\n# größe\n{topic}").into(),
    ];
    for (old, new) in [
        ("\n", "\r\n"),
        ("\n", " \t# a comment\n\n\t"),
        (" = ", "="),
        ("\"", "'"),
        ("shop.", " \"shop\" . "),
        ("= 2", "= \"2\""),
        ("= 2", "= +2"),
        ("max_size", "max-size"),
        ("\"100MB\"", "100_000_000"),
        ("100MB", "100 mb"),
        ("7d", " 1 Week "),
        ("persisted", "Persisted"),
        ("[\"billing\"]", "[\n  \"billing\",\n  \"billing\",\n]"),
        (
            "\"shop/orders\"",
            "{ stream = \"shop\", topic = \"orders\" }",
        ),
        ("monitor", "admin = false\nconsume = []\nmonitor"),
    ] {
        assert!(SHOP.contains(old));
        files.push(SHOP.replace(old, new).into());
    }
    for file in files {
        assert_eq!(site.plan(&file), plan, "{}", String::from_utf8_lossy(&file));
    }
    let piped = feed(&mut site.command("apply - --dry-run"), SHOP.as_bytes());
    assert_fails(piped, 3, "needs 4 changes");
}

#[test]
fn a_spelling_that_could_be_misread_is_refused_with_its_line() {
    let site = Site::start(1);
    let before = site.state();
    let mut latin = SHOP.as_bytes().to_vec();
    latin.extend(b"# gr\xf6\xdfe\n");
    let mut files = vec![
        (Vec::new(), "line 1: the file has neither"),
        (format!("```toml\n{SHOP}```").into(), "line 1: invalid TOML"),
        (latin, "line 11: this is not UTF-8"),
        (utf16(SHOP, u16::to_le_bytes), "line 1: this is not UTF-8"),
        (SHOP.repeat(2).into(), "line 11: invalid TOML"),
        (
            SHOP[..SHOP.find("7d").unwrap()].into(),
            "line 3: invalid TOML",
        ),
        (b"{\"streams\":{}}".into(), "reads TOML, not JSON"),
    ];
    for (old, new, cause) in [
        ("\n", "\r", "line 1: invalid TOML"),
        ("= 2", "= 2.0", "line 2: partitions: must be a whole number"),
        ("= 2", "= \"1,000\"", "line 2: partitions: must be a whole"),
        ("= 2", ": 2", "line 2: invalid TOML"),
        ("\"7d\"", "7d", "line 3: invalid TOML"),
        ("\"7d\"", "“7d”", "line 3: invalid TOML"),
        ("\"7d\"", "\"\"", "line 3: retention: is not a time"),
        ("\"7d\"", "2026-01-31", "line 3: retention: takes a text"),
        (
            "retention",
            "Retention",
            "line 3: unknown key \"Retention\"",
        ),
        ("retention ", "retention\u{a0}", "line 3: invalid TOML"),
        ("7d", "７ｄ", "line 3: retention: is not a time"),
        ("persisted", "persisted.", "line 5: durability: must be"),
        ("100MB", "1,5GB", "line 4: max_size: is not a size"),
        (
            "\"shop/orders\"",
            "\"shop/orders \"",
            "line 9: neither the file",
        ),
        (
            "true",
            "\"true\"",
            "line 10: monitor: must be true or false",
        ),
    ] {
        files.push((SHOP.replace(old, new).into(), cause));
    }
    for (file, cause) in files {
        assert_fails(site.apply(file, "--yes"), 1, cause);
    }
    assert_eq!(site.state(), before);
}
