//! Damages every part of a compressed file, and checks the files that a person may put beside it.

use biplane_journal::{DiskErrorKind, DiskOp, DiskPath, DiskView as _, MemoryDisk};
use biplane_vsr::Prng;

use super::super::format::{SKIPPABLE_HEAD, SUMMARY_BYTES};
use super::super::reader::EBADMSG;
use super::super::{Gain, Outcome, names};
use super::model::{FRAME, Model};
use super::script::{Script, content, folder};

const MEDIUM_ERROR: DiskErrorKind = DiskErrorKind::Io(Some(EBADMSG));

fn segment() -> DiskPath {
    folder(0).join("0.log").unwrap()
}

fn with_file(path: &DiskPath, bytes: &[u8]) -> Model {
    let mut disk = MemoryDisk::new();
    disk.put(path, bytes);
    Model::on(disk)
}

/// Returns a compressed segment of four frames and a half, and its plain bytes.
fn compressed() -> (Model, Vec<u8>) {
    let plain = Script::new(1, FRAME).bytes(9 * FRAME as u64 / 2);
    let model = with_file(&segment(), &plain);
    let outcome = model.compress(&segment(), Gain::Any).unwrap();
    assert!(matches!(outcome, Outcome::Compressed { .. }));
    (model, plain)
}

fn stored(model: &Model) -> Vec<u8> {
    let path = names::compressed(&segment()).unwrap();
    model.disk().get(&path).unwrap()
}

fn with_stored(bytes: &[u8]) -> Model {
    with_file(&names::compressed(&segment()).unwrap(), bytes)
}

fn write(model: &Model, offset: usize, bytes: &[u8]) {
    let write = DiskOp::Write {
        path: segment(),
        offset: offset as u64,
        data: vec![bytes.to_vec().into()],
        sync: true,
    };
    model.run(&write).unwrap();
}

fn frame(model: &Model, number: usize) -> Result<Vec<u8>, DiskErrorKind> {
    let mut bytes = vec![0; FRAME];
    let read = model.read(&segment(), (number * FRAME) as u64, &mut bytes);
    bytes.truncate(read.map_err(|error| error.kind)?);
    Ok(bytes)
}

/// Checks that each frame is either right or a medium error, and repairs the second kind in two
/// writes. Returns their number.
fn repair(model: &Model, plain: &[u8]) -> usize {
    assert_eq!(model.len(&segment()), Ok(Some(plain.len() as u64)));
    let mut lost = 0;
    for (number, expected) in plain.chunks(FRAME).enumerate() {
        if frame(model, number) == Err(MEDIUM_ERROR) {
            lost += 1;
            write(model, number * FRAME, &expected[..7]);
            let with_zeros = [&expected[..7], &vec![0; expected.len() - 7]].concat();
            assert_eq!(frame(model, number), Ok(with_zeros));
            write(model, number * FRAME + 7, &expected[7..]);
        }
        assert_eq!(frame(model, number).as_deref(), Ok(expected));
    }
    model.compress(&segment(), Gain::Required).unwrap();
    assert_eq!(content(model)[&segment()].as_deref(), Some(plain));
    lost
}

#[test]
fn any_zstd_reader_gives_the_plain_segment_also_after_a_fold() {
    let (model, mut plain) = compressed();
    assert_eq!(zstd::decode_all(&stored(&model)[..]).unwrap(), plain);
    plain[FRAME - 2..FRAME + 3].copy_from_slice(b"patch");
    write(&model, FRAME - 2, b"patch");
    model.compress(&segment(), Gain::Required).unwrap();
    assert_eq!(zstd::decode_all(&stored(&model)[..]).unwrap(), plain);
    let again = model.compress(&segment(), Gain::Required).unwrap();
    assert_eq!(again, Outcome::Unchanged);
}

#[test]
fn the_seek_table_leads_to_every_frame() {
    let (model, plain) = compressed();
    let stored = stored(&model);
    let number = |at: usize| u32::from_le_bytes(stored[at..at + 4].try_into().unwrap()) as usize;
    assert_eq!(number(stored.len() - 4), 0x8F92_EAB1);
    let entries_at = stored.len() - 9 - 8 * number(stored.len() - 9);
    let (mut position, mut expanded) = (0, Vec::new());
    for entry in (entries_at..stored.len() - 9).step_by(8) {
        let bytes = zstd::decode_all(&stored[position..position + number(entry)]).unwrap();
        assert_eq!(bytes.len(), number(entry + 4));
        expanded.extend(bytes);
        position += number(entry);
    }
    assert_eq!((position + 8, expanded), (entries_at, plain));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn any_flipped_bit_costs_at_most_one_frame_which_overwrites_repair() {
    let (model, plain) = compressed();
    let (intact, mut lost) = (stored(&model), 0);
    for bit in 0..8 * intact.len() {
        let mut bytes = intact.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let frames = repair(&with_stored(&bytes), &plain);
        assert!(frames <= 1, "bit {bit} costs {frames} frames");
        lost += frames;
    }
    assert!(lost > 0);
}

#[test]
fn a_file_that_is_cut_anywhere_is_repaired_or_reads_as_missing_and_is_kept() {
    let (model, plain) = compressed();
    let intact = stored(&model);
    for len in 0..intact.len() {
        let model = with_stored(&intact[..len]);
        if len >= SKIPPABLE_HEAD + SUMMARY_BYTES {
            repair(&model, &plain);
            continue;
        }
        assert_eq!(model.len(&segment()), Ok(None));
        assert_eq!(frame(&model, 0), Err(DiskErrorKind::NotFound));
        write(&model, 0, &plain);
        let kept = folder(0).join("0.log.zst.1.fenced").unwrap();
        assert_eq!(model.disk().get(&kept).as_deref(), Some(&intact[..len]));
        assert_eq!(model.disk().get(&segment()), Some(plain.clone()));
    }
}

#[test]
fn damage_to_a_patched_file_undoes_at_most_one_patch() {
    let (model, old) = compressed();
    let mut new = old.clone();
    for number in 0..3 {
        write(&model, number * FRAME + 5, b"patch");
        new[number * FRAME + 5..][..5].copy_from_slice(b"patch");
    }
    let intact = stored(&model);
    for at in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[at] ^= 4;
        let model = with_stored(&bytes);
        let frames = new.chunks(FRAME).zip(old.chunks(FRAME)).enumerate();
        let is_changed = |(number, (new, old)): &(usize, (&[u8], &[u8]))| {
            let Ok(found) = frame(&model, *number) else {
                return true;
            };
            let is_new_or_zero = found
                .iter()
                .zip(*new)
                .all(|(it, new)| it == new || *it == 0);
            assert!(is_new_or_zero || found == *old, "byte {at}");
            found != *new
        };
        assert!(frames.filter(is_changed).count() <= 1, "byte {at}");
    }
}

#[test]
fn patches_beyond_one_window_of_the_search_are_all_found() {
    let mut script = Script::new(2, FRAME);
    let model = with_file(&segment(), &script.bytes(3 << 19));
    model.compress(&segment(), Gain::Any).unwrap();
    let new = script.bytes(3 << 19);
    write(&model, 0, &new);
    assert!(content(&Model::on(model.disk()))[&segment()] == Some(new));
}

#[test]
fn a_truncation_of_a_damaged_file_works_and_keeps_that_file() {
    let (model, plain) = compressed();
    let mut bytes = stored(&model);
    bytes[100] ^= 1;
    let model = with_stored(&bytes);
    assert_eq!(frame(&model, 0), Err(MEDIUM_ERROR));
    let (path, len) = (segment(), 2 * FRAME as u64);
    model.run(&DiskOp::Truncate { path, len }).unwrap();
    let expected = [&[0; FRAME], &plain[FRAME..2 * FRAME]].concat();
    assert_eq!(model.disk().get(&segment()), Some(expected));
    let kept = folder(0).join("0.log.zst.1.fenced").unwrap();
    assert_eq!(model.disk().get(&kept), Some(bytes));
}

#[test]
fn a_plain_file_of_another_length_never_costs_the_compressed_one() {
    let (model, plain) = compressed();
    let intact = stored(&model);
    model.device.borrow_mut().disk.put(&segment(), &plain[..9]);
    model.remove_leftovers(&folder(0));
    let kept = folder(0).join("0.log.zst.1.fenced").unwrap();
    assert_eq!(model.disk().get(&kept), Some(intact));
}

#[test]
fn data_that_hardly_shrinks_stays_plain_even_if_its_samples_do_shrink() {
    let mut random = Prng::new(3);
    let mut plain = Vec::from_iter((0..200 * FRAME).map(|_| random.next_u64() as u8));
    for _ in 0..2 {
        let model = with_file(&segment(), &plain);
        let before = content(&model.disk());
        let outcome = model.compress(&segment(), Gain::Required).unwrap();
        assert_eq!(outcome, Outcome::Incompressible);
        assert!(content(&model.disk()) == before);
        (0..4).for_each(|sample| plain[sample * 50 * FRAME..][..FRAME].fill(0));
    }
}
