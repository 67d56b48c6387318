//! The web UI at `/ui` (chapter 08 section 9): the regular files of one folder, and nothing else.
//!
//! Anyone may ask. A large file is therefore read chunk by chunk and opened anew for each, so that
//! a slow reader holds neither the whole file nor a descriptor.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use percent_encoding::percent_decode_str;
use rustix::fs::{Mode, OFlags};
use tracing::warn;
use trillium_http::{Body, Method};

use super::answer::Answer;
use super::offload::Offload;

const INDEX: &str = "index.html";
/// Bytes read at once.
const CHUNK: u64 = 64 << 10;

/// What follows `/ui` in the path of a request, if it belongs to the UI.
pub(super) fn path_below(path: &str) -> Option<&str> {
    let rest = path.strip_prefix("/ui")?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

/// The folder of `http.web_ui_path`.
#[derive(Clone)]
pub(super) struct Folder {
    root: Arc<Path>,
    reads: Offload,
}

/// A file, as it was when its answer began.
struct Asset {
    name: PathBuf,
    metadata: Metadata,
}

impl Folder {
    /// Blocks.
    pub(super) fn new(root: PathBuf) -> Self {
        if let Err(error) = open(&root, Path::new(INDEX)) {
            let folder = root.display();
            warn!(%folder, %error, "/ui serves nothing until http.web_ui_path has an {INDEX}");
        }
        Self {
            root: root.into(),
            reads: Offload::start(),
        }
    }

    /// The answer and, for a file of several chunks, the body that replaces the answer's.
    pub(super) async fn serve(&self, method: Method, path: &str) -> (Answer, Option<Body>) {
        let not_found = (Answer::text(404, "Not Found"), None);
        if method != Method::Get {
            return (Answer::empty(405).with("allow", "GET"), None);
        }
        let Some(name) = file_name(path) else {
            return not_found;
        };
        let root = Arc::clone(&self.root);
        let (asset, first) = match self.reads.run(move || Asset::find(&root, name)).await {
            Ok(Ok(found)) => found,
            Ok(Err(_)) => return not_found,
            Err(busy) => return (busy, None),
        };
        let kind = mime_guess::from_path(&asset.name).first_raw();
        let answer = Answer::of(200, kind.unwrap_or("application/octet-stream"), [])
            .with("x-content-type-options", "nosniff");
        if asset.metadata.len() <= CHUNK {
            let body = first;
            return (Answer { body, ..answer }, None);
        }
        (answer, Some(self.clone().stream(Arc::new(asset), first)))
    }

    fn stream(self, asset: Arc<Asset>, first: Vec<u8>) -> Body {
        let size = asset.metadata.len();
        let offsets = stream::iter((CHUNK..size).step_by(CHUNK as usize));
        let rest = offsets.then(move |offset| {
            let (Self { root, reads }, asset) = (self.clone(), Arc::clone(&asset));
            async move {
                let chunk = reads.run(move || asset.read(&root, offset)).await;
                chunk.unwrap_or_else(|_| Err(io::ErrorKind::ResourceBusy.into()))
            }
        });
        let chunks = stream::iter([Ok(first)]).chain(rest).boxed();
        Body::new_streaming(chunks.into_async_read(), Some(size))
    }
}

impl Asset {
    /// The file for `name` with its first chunk. A name without a dot is a route of the
    /// application, which its index page serves.
    fn find(root: &Path, name: String) -> io::Result<(Self, Vec<u8>)> {
        // A folder without the page is no web UI: it may be the wrong one, with secrets in it.
        let (_, index) = open(root, Path::new(INDEX))?;
        let (name, metadata) = match open(root, Path::new(&name)) {
            Ok((_, metadata)) => (name.into(), metadata),
            Err(_) if !name.contains('.') => (INDEX.into(), index),
            Err(error) => return Err(error),
        };
        let asset = Self { name, metadata };
        let first = asset.read(root, 0)?;
        Ok((asset, first))
    }

    /// Fails once the file has changed: a client must not get parts of two versions.
    fn read(&self, root: &Path, offset: u64) -> io::Result<Vec<u8>> {
        let version = |it: &Metadata| (it.ino(), it.len(), it.mtime(), it.mtime_nsec());
        let (file, metadata) = open(root, &self.name)?;
        if version(&metadata) != version(&self.metadata) {
            return Err(io::Error::other("the file changed while it was served"));
        }
        let mut chunk = vec![0; CHUNK.min(metadata.len() - offset) as usize];
        file.read_exact_at(&mut chunk, offset)?;
        Ok(chunk)
    }
}

/// The relative name that `path` stands for; `None` with a dot segment or a hidden file in it.
fn file_name(path: &str) -> Option<String> {
    let path = percent_decode_str(path).decode_utf8().ok()?;
    let segments: Vec<&str> = path.split('/').filter(|it| !it.is_empty()).collect();
    let is_plain = |it: &&str| !it.starts_with('.') && !it.contains(['\\', '\0']);
    segments.iter().all(is_plain).then(|| segments.join("/"))
}

/// Opens a regular file below `root`. Links may lead there, as in a Kubernetes volume.
fn open(root: &Path, name: &Path) -> io::Result<(File, Metadata)> {
    let refused = || io::Error::other("not a regular file inside the folder");
    let root = root.canonicalize()?;
    let real = root.join(name).canonicalize()?;
    let below = real.strip_prefix(&root).map_err(|_| refused())?;
    // Opening a device may have effects.
    if !real.symlink_metadata()?.is_file() {
        return Err(refused());
    }
    // The checks hold even if a link or a pipe has been put there since.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = rustix::fs::open(&root, flags, Mode::empty())?;
    for segment in below {
        file = rustix::fs::openat(&file, segment, flags, Mode::empty())?;
    }
    let file = File::from(file);
    let metadata = file.metadata()?;
    if metadata.is_file() {
        Ok((file, metadata))
    } else {
        Err(refused())
    }
}
