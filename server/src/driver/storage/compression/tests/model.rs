//! The layer on the disk model, where a test can fail any file call, and crash after any step.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use biplane_journal::{
    Chunk, DirEntry, Disk as _, DiskError, DiskErrorKind, DiskOp, DiskPath, DiskReply, DiskVerb,
    DiskView, Fault, MemoryDisk, ReadBytes,
};
use rustix::io::Errno;

use super::super::{Gain, Layer, Outcome, ReadFiles, StoredFile, WriteFiles};
use super::script::{run_on, submit};

/// Frames are as small as sectors here, so that small files have several.
pub(super) const FRAME: usize = 512;

#[derive(Default)]
pub(super) struct Device {
    pub(super) disk: MemoryDisk,
    pub(super) calls: u64,
    /// The number of the file call that fails.
    pub(super) failing_call: Option<u64>,
    /// If a test asks for them, the disk after each step since it last took them.
    pub(super) steps: Option<Vec<MemoryDisk>>,
}

impl Device {
    fn count_call(&mut self) -> io::Result<()> {
        self.calls += 1;
        match self.failing_call.take_if(|call| *call == self.calls) {
            Some(_) => Err(Errno::IO.into()),
            None => Ok(()),
        }
    }

    /// Does what a failing `op` may still do.
    fn fail(&mut self, op: &DiskOp) {
        let DiskOp::Write {
            path, offset, data, ..
        } = op
        else {
            return;
        };
        let mut bytes = Vec::from_iter(data.iter().flat_map(Chunk::slices)).concat();
        // A patch may be written whole, and its sync fail. Of any other write, half arrives.
        let sync = path.name().ends_with(".zst") && self.calls.is_multiple_of(2);
        if sync {
            self.disk.fail(Fault {
                verb: DiskVerb::Sync,
                path: None,
                kind: DiskErrorKind::Io(None),
                after: 0,
            });
        } else {
            bytes.truncate(bytes.len() / 2);
        }
        let (path, offset, data) = (path.clone(), *offset, vec![bytes.into()]);
        let write = DiskOp::Write {
            path,
            offset,
            data,
            sync,
        };
        let _ = run_on(&mut self.disk, &write);
    }
}

/// A layer and its disk. Clones share both, as the threads of a node do.
#[derive(Clone)]
pub(super) struct Model {
    pub(super) layer: Rc<Layer>,
    pub(super) device: Rc<RefCell<Device>>,
}

impl Model {
    pub(super) fn on(disk: MemoryDisk) -> Self {
        let layer = Layer {
            frame_bytes: FRAME,
            ..Layer::default()
        };
        let device = Device {
            disk,
            ..Device::default()
        };
        Self {
            layer: Rc::new(layer),
            device: Rc::new(RefCell::new(device)),
        }
    }

    pub(super) fn disk(&self) -> MemoryDisk {
        self.device.borrow().disk.clone()
    }

    pub(super) fn run(&self, op: &DiskOp) -> Result<DiskReply, DiskErrorKind> {
        let DiskOp::Read { path, offset, len } = op else {
            let result = self.layer.execute(&mut self.clone(), op);
            return result.map(|()| DiskReply::Done).map_err(kind_of);
        };
        let mut buf = vec![0; *len as usize];
        let len = self.read(path, *offset, &mut buf).map_err(|it| it.kind)?;
        Ok(DiskReply::Data(ReadBytes::copy_of(&buf[..len])))
    }

    pub(super) fn compress(&self, path: &DiskPath, gain: Gain) -> io::Result<Outcome> {
        let mut files = self.clone();
        self.layer.compress(&mut files, path, gain, &mut |_| true)
    }

    pub(super) fn remove_leftovers(&self, folder: &DiskPath) {
        let (mut files, entries) = (self.clone(), self.disk().list(folder).unwrap());
        let removed = self.layer.remove_leftovers(&mut files, folder, &entries);
        removed.unwrap();
    }
}

fn kind_of(error: io::Error) -> DiskErrorKind {
    match error.kind() {
        io::ErrorKind::NotFound => DiskErrorKind::NotFound,
        _ => DiskErrorKind::Io(error.raw_os_error()),
    }
}

fn read_error(path: &DiskPath, error: io::Error) -> DiskError {
    DiskError {
        verb: DiskVerb::Read,
        path: path.clone(),
        kind: kind_of(error),
    }
}

impl DiskView for Model {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        let len = self.layer.with_either_form(
            &mut self.clone(),
            path,
            |files| files.open(path)?.size(),
            |_, reader| Ok(reader.plain_len()),
        );
        match len {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            len => len.map(Some).map_err(|error| read_error(path, error)),
        }
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        let read = self.layer.read(&mut self.clone(), path, offset, buf);
        read.map_err(|error| read_error(path, error))
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        self.layer.list(|| self.device.borrow().disk.list(path))
    }
}

pub(super) struct OpenFile {
    bytes: Vec<u8>,
    device: Rc<RefCell<Device>>,
}

impl StoredFile for OpenFile {
    fn size(&self) -> io::Result<u64> {
        self.device.borrow_mut().count_call()?;
        Ok(self.bytes.len() as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.device.borrow_mut().count_call()?;
        io::Read::read(&mut self.bytes.get(offset as usize..).unwrap_or(&[]), buf)
    }
}

impl ReadFiles for Model {
    type File = OpenFile;

    fn open(&self, path: &DiskPath) -> io::Result<OpenFile> {
        let mut device = self.device.borrow_mut();
        device.count_call()?;
        Ok(OpenFile {
            bytes: device.disk.get(path).ok_or(io::ErrorKind::NotFound)?,
            device: Rc::clone(&self.device),
        })
    }

    fn exists(&self, path: &DiskPath) -> io::Result<bool> {
        let mut device = self.device.borrow_mut();
        device.count_call()?;
        Ok(device.disk.len(path) != Ok(None))
    }
}

impl WriteFiles for Model {
    fn execute(&mut self, op: &DiskOp) -> io::Result<()> {
        let device = &mut *self.device.borrow_mut();
        device.count_call().inspect_err(|_| device.fail(op))?;
        submit(&mut device.disk, op);
        while device.disk.step() {
            if let Some(steps) = &mut device.steps {
                steps.push(device.disk.clone());
            }
        }
        match device.disk.poll().unwrap().result {
            Ok(_) => Ok(()),
            Err(error) if error.kind == DiskErrorKind::NotFound => {
                Err(io::ErrorKind::NotFound.into())
            }
            Err(error) => panic!("{error}"),
        }
    }
}
