//! Unit tests of the spool. A replica need not pull a segment that it already has. An offer
//! identifies a segment by its digest, or by its sum (`SUMMED_SEGMENT`).

use super::*;
use crate::log::testing::partition;
use crate::transfer::pull::Transfer;

#[test]
fn an_own_segment_is_kept_only_with_its_checksum_and_without_damage() {
    let (mut part, cx) = partition(3);
    let mut puller = Transfer::new(&part, &cx).puller().clone();
    part.segments.get_mut(0).unwrap().extend_to(400, 1);
    let summed = ManifestEntry {
        kind: artifact_kind::SUMMED_SEGMENT,
        frontier: 0,
        length: 400,
        checksum: 5,
    };
    for (checksum, is_suspect, is_kept) in [
        (None, false, false),
        (Some(5), false, true),
        (Some(5), true, false),
    ] {
        part.segments.get_mut(0).unwrap().digest = checksum;
        part.segments
            .sums
            .set(&part.segments.active().clone(), checksum);
        part.faults.suspects.extend(is_suspect.then_some(0));
        let mut spool = Spool::default();
        spool.announce_digests(&mut puller, &part);
        assert_eq!(spool.known_digests.len(), usize::from(is_kept));
        assert_eq!(spool.bytes_present(&summed, &part) > 0, is_kept);
    }
}
