//! `produce` with compressed input, and with files as people save and join them.

use biplane_wire::Partitioning;

use super::site::{Site, assert_fails, feed, printed};
use crate::support::dev_cluster::text;

const GZIP: &str = "1f8b0800000000000003cbcf4bd531e42a29cfd731e2ca27820d001b6edbf230000000";
/// The name in the error, and how a few lines begin in that format.
const COMPRESSED: [(&str, &str); 17] = [
    ("gzip", GZIP),
    ("bzip2", "425a6839314159265359d74babde000013d98000100004"),
    // Its checksum contains a newline.
    ("bzip2", "425a6839314159265359d70aabde000013d98000100004"),
    ("bzip2", "425a683917724538509000000000"),
    ("xz", "fd377a585a000004e6d6b4460200210116000000742fe5a3"),
    ("LZMA", "5d00008000ffffffffffffffff00379b88cf46196e7d064f"),
    ("zstd", "28b52ffd0458950000606f6e652c310a74776f2c320a0100"),
    ("zstd", "502a4d18040000001f00000028b52ffd0458950000606f6e"),
    ("LZ4", "04224d186440a716000000cf6f6e652c310a74776f2c320a"),
    ("LZ4", "02214c1816000000cf6f6e652c310a74776f2c320a0c000c"),
    ("ZIP", "504b03042d0008000800744e235e00000000ffffffffffff"),
    ("7z", "377abcaf271c00048a4deb0a1b000000000000004a000000"),
    ("lzip", "4c5a4950010c00379b88cf46196e7d064f0d4eec35adb5aa"),
    ("lzop", "894c5a4f000d0a1a0a104020a0094001050300000d000081"),
    ("Snappy", "ff060000734e61507059010a0000"),
    ("compress", "1f9d906fdc94611143019d3b6f58c850107060c18309"),
    ("zlib", "785ecbcf4bd531e42a29cfd731e2ca27820d005a230dad"),
];
const BROTLI: &str = "1f2f00f81d09368ef46d5c0a2bdfcae85221462659dceea2a858402b7906";

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn compressed_input_is_refused_unless_it_is_sent_whole() {
    let site = Site::start(1);
    site.run("topic create s t");
    let from_file = |name: &str, bytes: &[u8]| {
        let path = site.cluster.folder().join(name);
        std::fs::write(&path, bytes).unwrap();
        let mut command = site.command("produce s t --file");
        command.arg(path).output().unwrap()
    };
    let piped = |words: &str, bytes: &[u8]| feed(&mut site.command(words), bytes);
    for (format, bytes) in COMPRESSED {
        let output = piped("produce s t", &hex::decode(bytes).unwrap());
        assert_fails(output, 1, &format!("is compressed with {format}"));
    }
    let gzip = hex::decode(GZIP).unwrap();
    assert_fails(from_file("log", &gzip), 1, "`gzip -dc`, or pass --raw");
    let brotli = hex::decode(BROTLI).unwrap();
    assert_fails(from_file("log.br", &brotli), 1, "with Brotli");
    for flag in ["--from-json", "--max-size 4", "--key-separator ,"] {
        let output = piped(&format!("produce s t {flag}"), &gzip);
        assert_fails(output, 1, "with gzip");
    }
    assert_eq!(site.run("consume s t"), "");

    // As from `cat log log.1.gz`.
    let joined = piped("produce s t", &[b"plain\n", &gzip[..]].concat());
    assert_fails(joined, 1, "with gzip from line 2 on");
    printed(from_file("plain.br", b"text\n"));
    site.produce("s t --raw", &gzip);
    let stored = site.output("consume s t --raw").stdout;
    assert_eq!(stored, [b"plaintext", &gzip[..]].concat());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn text_that_begins_like_a_signature_is_sent() {
    let site = Site::start(1);
    let lines: [&[u8]; 11] = [
        b"BZh\n",
        b"BZh9,Brittany\n",
        b"BZh91AY&SY begins a file of bzip2\n",
        b"PK,Pakistan\n",
        b"LZIP,1\n",
        b"Rar!\n",
        b"7z\n",
        b"P*M\n",
        b"x^2 + y^2\n",
        b"x^2 \xb1 1 in Latin-1\n",
        "x\u{698}\u{1}\n".as_bytes(),
    ];
    for line in lines {
        site.produce("s t --create", line);
    }
    assert_eq!(site.output("consume s t").stdout, lines.concat());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_file_in_another_form_gets_a_hint() {
    let site = Site::start(1);
    site.produce("s t --create --from-json", "  \n{\"payload\":\"a\"}\n");
    let cases: [(&str, &[u8], &str); 4] = [
        ("--key-separator ,", b"a;1\n", "it has semicolons"),
        ("--from-json", b"[\n", "`jq -c"),
        ("--from-json", b"\xff\xfe{\0}", "UTF-16"),
        ("--from-json", b"{}\r{}\r", "CR alone"),
    ];
    for (flags, input, hint) in cases {
        let mut command = site.command(&format!("produce s t {flags}"));
        assert_fails(feed(&mut command, input), 1, hint);
    }
    assert_eq!(site.run("consume s t"), "a\n");
}

#[test]
fn the_marks_of_joined_files_are_no_part_of_a_key() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 16");
    let partition = |key: &str| Partitioning::key_index(key.as_bytes(), 16).unwrap();
    assert_ne!(partition("k"), partition("\u{feff}k"));
    // The third file is empty.
    let files = ["k,1\r\n", "k,2\r\n", "", "k,3"].map(|lines| format!("\u{feff}{lines}"));
    site.produce("s t --key-separator ,", files.concat());
    let stored = site.run(&format!("consume s t --partition {}", partition("k")));
    assert_eq!(stored, "k,1\nk,2\nk,3\n");

    let unended = "a\u{feff}b\nc\u{feff}d\n";
    let output = feed(&mut site.command("produce s t"), unended.as_bytes());
    let told = text(&output);
    assert!(output.status.success(), "{told}");
    assert_eq!(told.matches("byte order mark within").count(), 1, "{told}");
}

fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
    let marked = format!("\u{feff}{text}");
    marked.encode_utf16().flat_map(bytes_of).collect()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn lines_in_utf16_are_stored_in_utf8_and_other_bytes_unchanged() {
    let site = Site::start(1);
    site.run("topic create s t");
    // U+0A0A has the byte of a newline. The long line crosses a read within a surrogate pair.
    let lines = format!("größe \u{a0a}\r\na{0}\n{0}\n", "😀".repeat(70_000));
    let mut expected = Vec::new();
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        let joined = [utf16(&lines, order), utf16("last", order)].concat();
        site.produce("s t", joined);
        site.produce("s t --from-json", utf16("{\"payload\":\"é\"}\r\n", order));
        expected.extend(format!("{}last\né\n", lines.replace('\r', "")).bytes());
    }
    let raw = utf16("a\nb", u16::to_le_bytes);
    site.produce("s t --raw", &raw);
    expected.extend(raw);
    expected.push(b'\n');
    for bytes in [&b"caf\xe9\n"[..], b"\xff", b"\xffa\n\xff\xfeb"] {
        site.produce("s t", bytes);
        expected.extend(bytes.trim_ascii_end());
        expected.push(b'\n');
    }
    // Half of a surrogate pair.
    let malformed = b"\xff\xfea\0\n\0\0\xd8b\0\n\0";
    let output = feed(&mut site.command("produce s t"), malformed);
    assert_fails(output, 1, "UTF-16");
    expected.extend(b"a\n");
    assert!(site.output("consume s t").stdout == expected);
}
