//! The mirrored redo files of a single node: which missing batches a crash explains, and which are
//! damage.

use biplane_journal::{
    Chunk, Disk as _, DiskOp, DiskPath, DiskRequest, GroupCommitConfig, MemoryDisk, MirrorContent,
    Mirrors,
};

const BATCHES: u8 = 5;

fn run(disk: &mut MemoryDisk, op: DiskOp) {
    let (queue, token) = (Mirrors::QUEUE, 0);
    disk.submit(DiskRequest { queue, token, op });
    disk.poll().unwrap().result.unwrap();
}

/// Writes batches with their number as the only byte, except where `is_lost` holds for a batch and
/// a mirror. Returns the bytes that a start finds, and the rest of its result.
fn read_back(is_lost: impl Fn(u8, usize) -> bool) -> (Vec<u8>, MirrorContent) {
    let mut disk = MemoryDisk::new();
    let mut mirrors = Mirrors::new(&GroupCommitConfig::tiny(7));
    for op in mirrors.create() {
        run(&mut disk, op);
    }
    let path = DiskPath::new("file").unwrap();
    for batch in 0..BATCHES {
        let data = [Chunk::from(vec![batch])];
        let writes = mirrors.append([(&path, 0, &data[..])].into_iter(), true);
        for (mirror, (_, write)) in writes.into_iter().enumerate() {
            if !is_lost(batch, mirror) {
                run(&mut disk, write);
            }
        }
    }
    let content = MirrorContent::read(&disk).unwrap().unwrap();
    let bytes = content.writes.iter().map(|(.., bytes)| bytes[0]).collect();
    (bytes, content)
}

#[test]
fn any_part_of_the_two_batches_in_flight_is_no_damage() {
    let first = BATCHES - 2;
    for lost in 0..16_u8 {
        let is_lost =
            |batch, mirror| batch >= first && lost >> ((batch - first) * 2) >> mirror & 1 == 1;
        let (bytes, content) = read_back(is_lost);
        let whole = (0..BATCHES).take_while(|batch| !(is_lost(*batch, 0) && is_lost(*batch, 1)));
        assert_eq!(bytes, Vec::from_iter(whole), "{lost:04b}");
        assert!(content.damaged.is_empty() && !content.is_incomplete);
    }
}

#[test]
fn an_earlier_batch_may_be_missing_from_one_mirror_and_not_from_both() {
    for lost in 0..BATCHES - 2 {
        for damaged in [0, 1] {
            let (bytes, content) = read_back(|batch, mirror| (batch, mirror) == (lost, damaged));
            assert_eq!(bytes, Vec::from_iter(0..BATCHES));
            assert!(content.damaged.len() == 1 && !content.is_incomplete);
        }
        let (bytes, content) = read_back(|batch, _| batch == lost);
        assert_eq!(bytes.len(), usize::from(BATCHES) - 1);
        assert!(content.is_incomplete && content.damaged.len() == 2);
    }
}
