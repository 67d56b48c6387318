//! Base64 with the standard alphabet and padding, as snapshots carry option keys and values.

use base64ct::{Base64, Encoding as _};

/// Encodes bytes.
pub(crate) fn encode(bytes: &[u8]) -> String {
    Base64::encode_string(bytes)
}

/// Decodes text; None where it is not exactly what [`encode`] writes.
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    Base64::decode_vec(text).ok()
}

#[cfg(test)]
mod tests {
    use super::{decode, encode};

    #[test]
    fn known_texts_round_trip() {
        for (bytes, text) in [
            (&b""[..], ""),
            (b"f", "Zg=="),
            (b"fo", "Zm8="),
            (b"foo", "Zm9v"),
            (b"segment_size", "c2VnbWVudF9zaXpl"),
            (&[0, 0, 0, 0x40, 0, 0, 0, 0], "AAAAQAAAAAA="),
            (&[0xff, 0xfe, 0xfd], "//79"),
        ] {
            assert_eq!(encode(bytes), text);
            assert_eq!(decode(text).as_deref(), Some(bytes));
        }
    }

    #[test]
    fn only_the_written_form_is_accepted() {
        const LETTERS: &[u8] = b"AQg/= -";
        for length in 1..=8 {
            // Longer texts differ in their tail, where the padding is.
            let varied = length.min(6);
            for number in 0..LETTERS.len().pow(varied) {
                let letter = |at| LETTERS[number / LETTERS.len().pow(at) % LETTERS.len()];
                let tail = (0..varied).map(letter).map(char::from);
                let text: String = (varied..length).map(|_| 'A').chain(tail).collect();
                assert!(
                    decode(&text).is_none_or(|bytes| encode(&bytes) == text),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn other_forms_are_refused() {
        for text in [
            "Zg", "Zg=", "Z===", "Zh==", "Zm9=", "Zg==Zg==", "Zm 9", "====",
        ] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
