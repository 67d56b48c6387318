//! A slow disk: ext4 on a loop device, whose file is a [`Device`].
//!
//! A child process owns all of that, and removes it when its input closes. So no mount stays
//! behind a benchmark that is killed.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use rustix::fs::{major, minor};

use crate::device::Device;

/// The image is sparse.
const IMAGE_BYTES: u64 = 64 << 30;
/// At most 8 MiB in flight. A loop device's own queue can hold many seconds of a slow disk's work.
const QUEUE: [(&str, &str); 3] = [
    ("nr_requests", "32"),
    ("max_sectors_kb", "256"),
    ("read_ahead_kb", "128"),
];

/// Mounted until dropped, and unlimited at first.
pub(crate) struct Disk {
    owner: Child,
    folder: PathBuf,
}

impl Disk {
    pub(crate) fn mount(folder: PathBuf) -> Self {
        let is_root = rustix::process::geteuid().is_root();
        assert!(is_root, "a row with slow disks needs root");
        let owner = Command::new("/proc/self/exe")
            .arg("--serve-disk")
            .arg(&folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // Out of the reach of Ctrl-C.
            .process_group(0)
            .spawn()
            .expect("a process for the disk");
        let mut disk = Self { owner, folder };
        let output = disk.owner.stdout.as_mut().expect("a pipe");
        output.read_exact(&mut [0]).expect("a mounted disk");
        disk
    }

    /// In bytes per second; zero lifts the limit.
    pub(crate) fn limit(&self, rate: u64) -> io::Result<()> {
        writeln!(self.owner.stdin.as_ref().expect("a pipe"), "{rate}")
    }

    /// The bytes that the device has read and written.
    pub(crate) fn traffic(&self) -> [u64; 2] {
        let text = fs::read_to_string(device_of(&self.folder).join("stat")).expect("statistics");
        let columns: Vec<_> = text.split_whitespace().collect();
        [2, 6].map(|column| 512 * columns[column].parse::<u64>().expect("sectors"))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.owner.wait();
    }
}

/// The child's part: mounts, says so, and takes rates from its input.
pub(crate) fn serve(folder: &Path) {
    let path = folder.with_extension("image");
    let image = File::create_new(&path).expect("an image");
    image.set_len(IMAGE_BYTES).expect("a sparse image");
    let lazily = "lazy_itable_init=1,lazy_journal_init=1";
    run(Command::new("mkfs.ext4")
        .args(["-q", "-E", lazily])
        .arg(&path));

    let kernel = File::options().read(true).write(true).open("/dev/fuse");
    let kernel = kernel.expect("/dev/fuse");
    let options = "fd=0,rootmode=100000,user_id=0,group_id=0";
    run(Command::new("mount")
        .args(["-i", "-n", "-t", "fuse", "-o", options, "slow-disk"])
        .arg(&path)
        .stdin(kernel.try_clone().expect("a second handle")));
    let file = Mount(&path);
    let rate = Arc::new(AtomicU64::new(0));
    let device = Device::new(image, Arc::clone(&rate));
    let server = thread::spawn(move || device.serve(kernel));

    fs::create_dir(folder).expect("a mount point");
    run(Command::new("mount")
        .args(["-t", "ext4", "-o", "loop,noinit_itable"])
        .args([&path, folder]));
    let file_system = Mount(folder);
    let queue = device_of(folder).join("queue");
    let settings = QUEUE.map(|(name, value)| Setting::change(queue.join(name), value));

    let _ = writeln!(io::stdout());
    for line in io::stdin().lines().map_while(Result::ok) {
        rate.store(line.parse().expect("a rate"), Ordering::Relaxed);
    }
    rate.store(0, Ordering::Relaxed);
    drop((settings, file_system, file));
    server.join().expect("the device ends");
}

fn run(command: &mut Command) {
    let output = command.output();
    let is_done = output.as_ref().is_ok_and(|output| output.status.success());
    assert!(is_done, "{command:?}: {output:?}");
}

fn device_of(folder: &Path) -> PathBuf {
    let device = fs::metadata(folder).expect("a mount").dev();
    format!("/sys/dev/block/{}:{}", major(device), minor(device)).into()
}

struct Mount<'a>(&'a Path);

impl Drop for Mount<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).output();
        // This also ends its copies in other mount namespaces.
        let _ = fs::remove_dir(self.0).or_else(|_| fs::remove_file(self.0));
    }
}

/// Restored when dropped, since a loop device keeps it for its next user.
struct Setting {
    path: PathBuf,
    former: String,
}

impl Setting {
    fn change(path: PathBuf, value: &str) -> Self {
        let former = fs::read_to_string(&path).expect("a setting of the queue");
        fs::write(&path, value).expect("a setting of the queue");
        Self { path, former }
    }
}

impl Drop for Setting {
    fn drop(&mut self) {
        let _ = fs::write(&self.path, &self.former);
    }
}
