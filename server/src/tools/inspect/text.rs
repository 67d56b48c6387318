//! Captures as text: lines of hex, JSON lines with frames in hex, or JSON documents.
//!
//! In JSON every string that is hex and at least a header long holds frames, whatever its key.
//! That holds in broken JSON too, so damage costs only the frames that it hits.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, BufRead, Read, Write};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::printer::Printer;
use super::stream::Splitter;

/// Hex digits of the shortest frame.
const DIGITS_MIN: usize = 2 * biplane_wire::HEADER_SIZE;

/// Reads and prints lines of text.
pub(super) fn walk(input: impl BufRead, printer: &mut Printer<impl Write>) -> io::Result<()> {
    // A line holds a few frames at most; as JSON also their names.
    let length_max = 4 * u64::from(printer.size_max) + 64 * 1024;
    // In front: lines that were taken for a part of a document, to be read again.
    let mut input = VecDeque::new().chain(input);
    let mut unread = Unread::default();
    let mut line = Vec::new();
    let mut number = 0_u64;
    loop {
        number += 1;
        line.clear();
        if input
            .by_ref()
            .take(length_max)
            .read_until(b'\n', &mut line)?
            == 0
        {
            break;
        }
        if line.last() != Some(&b'\n') && line.len() as u64 == length_max {
            printer.note(&place(number, ""), &"the line is too long");
            input.skip_until(b'\n')?;
            continue;
        }
        // Each of several joined files may begin with a mark.
        if line.starts_with("\u{feff}".as_bytes()) {
            line.drain(..'\u{feff}'.len_utf8());
        }
        let text = line.trim_ascii();
        match text {
            [] | [b'#', ..] => {}
            [b'{' | b'[', ..] => {
                unread.tell(printer);
                let mut more = Vec::new();
                let parsed = match serde_json::from_slice::<Strings>(text) {
                    // A document of many lines, or a line that is cut short.
                    Err(error) if error.is_eof() => {
                        let rest = Recorded(input.by_ref().take(length_max), &mut more);
                        document(line.as_slice().chain(rest))?.ok_or(error)
                    }
                    parsed => parsed,
                };
                match parsed {
                    Ok(strings) => {
                        print_strings(number, &strings, printer);
                        number += more.split(|byte| *byte == b'\n').count() as u64 - 1;
                    }
                    Err(error) => {
                        printer.note(&place(number, ""), &format_args!("broken JSON: {error}"));
                        salvage(number, text, &mut unread, printer);
                        let (mut again, rest) = input.into_inner();
                        more.into_iter()
                            .rev()
                            .for_each(|byte| again.push_front(byte));
                        input = again.chain(rest);
                    }
                }
            }
            text => match decode_hex(text) {
                Some(bytes) => {
                    unread.tell(printer);
                    print_bytes(&place(number, ""), &bytes, printer);
                }
                None if salvage(number, text, &mut unread, printer) => {}
                None => unread.add(number),
            },
        }
        printer.check()?;
    }
    unread.tell(printer);
    printer.check()
}

/// Lines in a row that are neither hex nor JSON, which are reported together.
#[derive(Default)]
struct Unread {
    lines: Option<(u64, u64)>,
}

impl Unread {
    fn add(&mut self, number: u64) {
        let first = self.lines.map_or(number, |(first, _)| first);
        self.lines = Some((first, number));
    }

    fn tell(&mut self, printer: &mut Printer<impl Write>) {
        let Some((first, last)) = self.lines.take() else {
            return;
        };
        let text = "neither hex nor JSON";
        if first == last {
            printer.note(&place(first, ""), &text);
        } else {
            printer.note(&place(first, ""), &format_args!("to line {last}: {text}"));
        }
    }
}

/// A line, and the key of the string in it.
fn place(number: u64, key: &str) -> String {
    match key {
        "" | "hex" => format!("line {number}"),
        key => format!("line {number} {key}"),
    }
}

fn print_strings(number: u64, strings: &Strings, printer: &mut Printer<impl Write>) {
    if strings.0.is_empty() {
        printer.note(&place(number, ""), &"JSON without a frame in hex");
    }
    for (key, bytes) in &strings.0 {
        print_bytes(&place(number, key), bytes, printer);
    }
}

/// Reads one JSON object or array and nothing behind it; `None` if it is broken.
fn document(input: impl Read) -> io::Result<Option<Strings>> {
    match Strings::deserialize(&mut serde_json::Deserializer::from_reader(input)) {
        Err(error) if error.is_io() => Err(error.into()),
        parsed => Ok(parsed.ok()),
    }
}

/// A reader that keeps a copy of what it gives.
struct Recorded<'a, R>(R, &'a mut Vec<u8>);

impl<R: Read> Read for Recorded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        self.1.extend_from_slice(&buffer[..count]);
        Ok(count)
    }
}

/// Prints the frames between the quotes of a line that is no whole JSON; whether it has any.
fn salvage(
    number: u64,
    text: &[u8],
    unread: &mut Unread,
    printer: &mut Printer<impl Write>,
) -> bool {
    let strings = text
        .split(|byte| *byte == b'"')
        .filter(|it| it.len() >= DIGITS_MIN);
    let mut has_frames = false;
    for bytes in strings.filter_map(decode_hex) {
        unread.tell(printer);
        print_bytes(&place(number, ""), &bytes, printer);
        has_frames = true;
    }
    has_frames
}

fn print_bytes(place: &str, bytes: &[u8], printer: &mut Printer<impl Write>) {
    let mut splitter = Splitter::new(printer.size_max);
    let mut print = |found: super::stream::Found<'_>| match found.offset() {
        0 => printer.found(&place, &found),
        offset => printer.found(&format_args!("{place} @{offset}"), &found),
    };
    splitter.feed(bytes, &mut print);
    splitter.finish(&mut print);
}

/// Hex digits with blanks and colons between them.
fn decode_hex(text: &[u8]) -> Option<Vec<u8>> {
    let text = text.strip_prefix(b"0x").unwrap_or(text);
    let mut bytes = Vec::with_capacity(text.len() / 2);
    let mut high = None;
    for byte in text {
        if byte.is_ascii_whitespace() || *byte == b':' {
            continue;
        }
        let digit = char::from(*byte).to_digit(16)? as u8;
        match high.take() {
            None => high = Some(digit),
            Some(high) => bytes.push(high << 4 | digit),
        }
    }
    (high.is_none() && !bytes.is_empty()).then_some(bytes)
}

/// The strings of a JSON value that may be frames, in the order they stand, with their keys.
struct Strings(Vec<(String, Vec<u8>)>);

impl<'de> Deserialize<'de> for Strings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Collect)
    }
}

struct Collect;

impl<'de> Visitor<'de> for Collect {
    type Value = Strings;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON")
    }

    fn visit_str<E>(self, text: &str) -> Result<Strings, E> {
        let long = text.len() >= DIGITS_MIN;
        let bytes = long.then(|| decode_hex(text.as_bytes())).flatten();
        Ok(Strings(
            bytes
                .map(|bytes| (String::new(), bytes))
                .into_iter()
                .collect(),
        ))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Strings, A::Error> {
        let mut found = Vec::new();
        while let Some((key, Strings(strings))) = map.next_entry::<String, Strings>()? {
            for (inner, bytes) in strings {
                let name = if inner.is_empty() { key.clone() } else { inner };
                found.push((name, bytes));
            }
        }
        Ok(Strings(found))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Strings, A::Error> {
        let mut found = Vec::new();
        while let Some(Strings(strings)) = list.next_element()? {
            found.extend(strings);
        }
        Ok(Strings(found))
    }

    fn visit_bool<E>(self, _: bool) -> Result<Strings, E> {
        Ok(Strings(Vec::new()))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Strings, E> {
        Ok(Strings(Vec::new()))
    }

    fn visit_u64<E>(self, _: u64) -> Result<Strings, E> {
        Ok(Strings(Vec::new()))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Strings, E> {
        Ok(Strings(Vec::new()))
    }

    fn visit_unit<E>(self) -> Result<Strings, E> {
        Ok(Strings(Vec::new()))
    }
}
