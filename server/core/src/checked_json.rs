//! The file format of the core's small records, which is JSON with a checksum so that damage is
//! detected. A file has the XXH3 of its JSON in 16 hexadecimal digits, a line feed, and that JSON.

use biplane_journal::{DiskPath, DiskView, read_file};
use biplane_wire::xxh3;
use serde::Serialize;
use serde::de::DeserializeOwned;

const FILE_BYTES_MAX: u64 = 16 << 10;

pub(super) fn encode(record: &impl Serialize) -> String {
    let json = serde_json::to_string(record).expect("the keys of records are text or numbers");
    format!("{:016x}\n{json}", xxh3(json.as_bytes()))
}

/// Reads a record. Returns `None` if the file is missing or damaged.
pub(super) fn read<T: DeserializeOwned>(disk: &dyn DiskView, path: &DiskPath) -> Option<T> {
    let bytes = read_file(disk, path, FILE_BYTES_MAX).ok()??;
    decode(std::str::from_utf8(bytes.as_bytes()).ok()?)
}

fn decode<T: DeserializeOwned>(text: &str) -> Option<T> {
    let (checksum, json) = text.split_once('\n')?;
    let is_intact = u64::from_str_radix(checksum, 16) == Ok(xxh3(json.as_bytes()));
    is_intact.then(|| serde_json::from_str(json).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_record_is_not_read() {
        let text = encode(&[1]);
        assert_eq!(decode(&text), Some([1]));
        assert_eq!(decode::<[u8; 1]>(&text.replace("[1]", "[3]")), None);
    }
}
