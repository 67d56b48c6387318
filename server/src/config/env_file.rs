//! The `.env` file, as people write it and as other programs share it.
//!
//! `dotenvy` reads it. Before that, a value with spaces or a lone quote gets the quotes that
//! `dotenvy` wants. An error names the line and never a value, which may be a secret.

use std::io;

use zeroize::Zeroizing;

/// The variables of a file's bytes, in order.
pub(super) fn parse(bytes: &[u8]) -> io::Result<Vec<(String, String)>> {
    let mut text = Zeroizing::new(String::from_utf8_lossy(bytes).into_owned());
    if !text.contains('\n') {
        // Lines that end with a carriage return alone.
        text = Zeroizing::new(text.replace('\r', "\n"));
    }
    let lines: Vec<&str> = text.trim_start_matches('\u{feff}').lines().collect();
    let (mut whole, mut at) = (Zeroizing::new(String::new()), 0);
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
                return refuse("is not NAME=value, or opens a quote that is never closed");
            }
            None => (Zeroizing::default(), 1),
        };
        whole.push_str(&entry);
        whole.push('\n');
        at += count;
    }
    let entries = dotenvy::from_read_iter(whole.as_bytes()).collect::<Result<_, _>>();
    entries.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it does not parse"))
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
        let cases: [(&[u8], &str); 12] = [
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
            let found = parse(bytes).unwrap();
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
            let error = parse(&[b"A=1\n\n", line].concat()).unwrap_err().to_string();
            assert!(
                error.starts_with("line 3 ") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
