//! How quickly a node with an empty disk is back, as a fraction of what the loopback and the disk
//! carry in the same run.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Instant;

use crate::refill::refill;
use crate::support::TestFolder;

/// Bytes a second, in millions, that one stream over the loopback carries.
fn loopback() -> f64 {
    const PIECE: usize = 256 << 10;
    const PIECES: usize = 2_000;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let address = listener.local_addr().expect("an address");
    let writer = std::thread::spawn(move || {
        let mut stream = TcpStream::connect(address).expect("a connection");
        let piece = vec![7; PIECE];
        for _ in 0..PIECES {
            stream.write_all(&piece).expect("the reader reads");
        }
    });
    let (mut stream, _) = listener.accept().expect("the writer connects");
    let (mut piece, mut total) = (vec![0; PIECE], 0);
    let start = Instant::now();
    loop {
        match stream.read(&mut piece).expect("the writer writes") {
            0 => break,
            read => total += read,
        }
    }
    let seconds = start.elapsed().as_secs_f64();
    writer.join().expect("the writer ends");
    assert_eq!(total, PIECE * PIECES, "all of it arrived");
    total as f64 / 1e6 / seconds
}

/// Bytes a second, in millions, that one thread writes to a new file in `folder` and makes
/// durable.
fn disk(folder: &Path, megabytes: u64) -> f64 {
    let path = folder.join("raw");
    let piece = vec![7; 1_000_000];
    let start = Instant::now();
    let mut file = File::create(&path).expect("a file");
    for _ in 0..megabytes {
        file.write_all(&piece).expect("the disk takes it");
    }
    file.sync_all().expect("the disk keeps it");
    let seconds = start.elapsed().as_secs_f64();
    std::fs::remove_file(&path).expect("the file goes");
    megabytes as f64 / seconds
}

/// Opens a file for whole blocks that go around the page cache; `None` where the file system
/// refuses.
fn around(path: &Path) -> Option<File> {
    let mut options = File::options();
    options.create(true).truncate(false).read(true).write(true);
    options.custom_flags(i32::try_from(rustix::fs::OFlags::DIRECT.bits()).ok()?);
    options.open(path).ok()
}

/// Does something with every megabyte of a file, in memory that starts at a page.
fn each_piece(megabytes: u64, mut act: impl FnMut(&mut [u8], u64) -> std::io::Result<()>) {
    let mut memory = vec![7; (1 << 20) + 4096];
    let start = memory.as_ptr().align_offset(4096);
    for piece in 0..megabytes {
        act(&mut memory[start..start + (1 << 20)], piece << 20).expect("the disk does it");
    }
}

/// Bytes a second, in millions, that are read from one file while as many are written to another:
/// what a disk has left for a transfer whose two ends share it.
fn read_and_written(folder: &Path, megabytes: u64) -> Option<f64> {
    let (one, other) = (folder.join("raw-1"), folder.join("raw-2"));
    let (from, to) = (around(&one)?, around(&other)?);
    each_piece(megabytes, |piece, at| from.write_all_at(piece, at));
    let start = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| each_piece(megabytes, |piece, at| from.read_exact_at(piece, at)));
        each_piece(megabytes, |piece, at| to.write_all_at(piece, at));
        to.sync_all().expect("the disk keeps it");
    });
    let seconds = start.elapsed().as_secs_f64();
    for path in [one, other] {
        std::fs::remove_file(path).expect("the file goes");
    }
    Some(megabytes as f64 * 1.048_576 / seconds)
}

#[tokio::main(worker_threads = 2)]
pub(crate) async fn measure(megabytes: u64) {
    let folder = TestFolder::new();
    let loopback = loopback();
    let disk = disk(folder.path(), megabytes);
    let shared = read_and_written(folder.path(), megabytes).unwrap_or(f64::NAN);
    println!("loopback, one stream: {loopback:.0} MB/s");
    println!("one file, written and synced: {disk:.0} MB/s");
    println!("one file read while another is written, around the page cache: {shared:.0} MB/s");
    let (transfer, overall) = refill(megabytes).await;
    println!(
        "transfer: {:.3} of loopback, {:.3} of disk, {:.3} of a disk that both ends share",
        transfer / loopback,
        transfer / disk,
        transfer / shared
    );
    println!("start to caught up: {:.3} of loopback", overall / loopback);
}
