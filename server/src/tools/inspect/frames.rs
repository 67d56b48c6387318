//! An input that is frames and nothing else.

use std::io::{self, Read};

use super::printer::Printer;
use super::stream::{Found, Splitter};

/// Reads and prints a stream of frames.
pub(super) fn walk(mut input: impl Read, printer: &mut Printer<impl io::Write>) -> io::Result<()> {
    let mut splitter = Splitter::new(printer.size_max);
    let mut buffer = vec![0; 64 * 1024];
    let print = |printer: &mut Printer<_>, found: Found<'_>| {
        let offset = found.offset();
        printer.found(&format_args!("@{offset}"), &found);
    };
    loop {
        let count = input.read(&mut buffer)?;
        if count == 0 {
            break;
        }
        splitter.feed(&buffer[..count], &mut |found| print(printer, found));
        printer.check()?;
    }
    splitter.finish(&mut |found| print(printer, found));
    printer.check()
}
