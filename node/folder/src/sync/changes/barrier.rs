//! Lets a test on a paused clock wait for the file watches, which report from their own threads in real time.
//!
//! A watcher reports events in order. So once it has reported a marker that was created after a change, it has reported
//! that change too.

use std::{
    fs::File,
    path::PathBuf,
    sync::{Arc, Condvar, Mutex, OnceLock, Weak},
    time::Duration,
};

use notify::{Event, RecursiveMode, Watcher as _};
use p2p_node_util::lock;
use tempfile::TempDir;
use tokio::runtime::{self, Handle};

use super::FolderWatcher;

/// The system drops a marker's event if its queue is full, so another marker follows after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const MAX_TRIES: usize = 180;

/// The watchers of all tests in this process, each with the id of its test's runtime.
static WATCHERS: Mutex<Vec<(runtime::Id, Weak<FolderWatcher>)>> = Mutex::new(Vec::new());

/// Blocks until every synced folder on the current runtime has been told of the file changes made so far. On a paused
/// clock, no task runs and no time passes meanwhile.
///
/// # Panics
/// Outside a runtime, or if a watcher has stopped reporting.
pub fn flush_watches() {
    let current = Handle::current().id();
    let mut watchers = lock(&WATCHERS).clone();
    watchers.retain(|(runtime, _)| *runtime == current);
    for folder in watchers.iter().filter_map(|(_, folder)| folder.upgrade()) {
        folder.barrier.wait(&folder);
    }
}

pub(super) fn register(folder: &Arc<FolderWatcher>) {
    let Ok(runtime) = Handle::try_current() else { return };
    let mut watchers = lock(&WATCHERS);
    watchers.retain(|(_, other)| other.strong_count() > 0);
    watchers.push((runtime.id(), Arc::downgrade(folder)));
}

/// The marker files of one watcher. They are empty, have increasing numbers as names, and are in a separate directory.
#[derive(Default, Debug)]
struct WatchMarkers {
    directory: OnceLock<(PathBuf, TempDir)>,
    created: Mutex<u64>,
    reported: Mutex<u64>,
    report: Condvar,
}

impl WatchMarkers {
    /// Records the event if it is about a marker, and returns whether it was.
    fn take(&self, event: &Event) -> bool {
        let Some((directory, _)) = self.directory.get() else { return false };
        let Some(name) = event.paths.first().and_then(|path| path.strip_prefix(directory).ok()) else { return false };
        if let Some(number) = name.to_str().and_then(|name| name.parse().ok()) {
            let mut reported = lock(&self.reported);
            *reported = reported.max(number);
            self.report.notify_one();
        }
        true
    }
}

#[derive(Debug)]
pub(super) struct WatchBarrier(Arc<WatchMarkers>);

impl WatchBarrier {
    /// Wraps a watcher's event handler so that it does not see events for markers, and so that it uses the clock of the
    /// calling runtime.
    pub(super) fn around(
        handler: impl Fn(notify::Result<Event>) + Send,
    ) -> (Self, impl Fn(notify::Result<Event>) + Send) {
        let markers = Arc::<WatchMarkers>::default();
        let barrier = Self(markers.clone());
        let runtime = Handle::try_current().ok();
        let wrapped = move |event: notify::Result<Event>| {
            if !event.as_ref().is_ok_and(|event| markers.take(event)) {
                let _clock = runtime.as_ref().map(Handle::enter);
                handler(event);
            }
        };
        (barrier, wrapped)
    }

    fn wait(&self, folder: &FolderWatcher) {
        let markers = &self.0;
        let Ok(watcher) = &mut *lock(&folder.watcher) else { return };
        let (directory, _) = markers.directory.get_or_init(|| {
            let directory = tempfile::tempdir().expect("a temporary directory");
            let path = p2p_node_platform::canonicalize(directory.path()).expect("the directory exists");
            watcher.watch(&path, RecursiveMode::NonRecursive).expect("one more watch");
            (path, directory)
        });
        let mut created = lock(&markers.created);
        let first = *created + 1;
        for _ in 0..MAX_TRIES {
            *created += 1;
            File::create(directory.join(created.to_string())).expect("a writable directory");
            let waited = markers.report.wait_timeout_while(lock(&markers.reported), RETRY_PAUSE, |seen| *seen < first);
            if !waited.expect("the handler has not panicked").1.timed_out() {
                return;
            }
        }
        panic!("the watcher of {} reports nothing", folder.root.display());
    }
}
