//! Detects that the reader of standard output has closed the pipe, even while there is nothing to
//! print, as in `kv watch | head -1`.

use std::io::stdout;
use std::sync::LazyLock;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use tokio::sync::watch;

/// Becomes `true` when the reader of standard output closes the pipe.
///
/// A background thread calls `poll` with an empty event set. The call returns once the other end is
/// closed, and never returns for a regular file. If the thread cannot be started, the next write to
/// standard output detects the closed pipe instead.
static HAS_LEFT: LazyLock<watch::Receiver<bool>> = LazyLock::new(|| {
    let (tell, told) = watch::channel(false);
    let thread = std::thread::Builder::new().name("reader".to_owned());
    drop(thread.spawn(move || {
        if is_closed_at_last() {
            tell.send_replace(true);
        }
    }));
    told
});

fn is_closed_at_last() -> bool {
    let output = stdout();
    let mut ends = [PollFd::new(&output, PollFlags::empty())];
    loop {
        match poll(&mut ends, None) {
            Ok(_) => return true,
            Err(Errno::INTR) => {}
            Err(_cannot_be_known) => return false,
        }
    }
}

/// Waits until standard output no longer has a reader.
pub(super) async fn left() {
    let mut has_left = HAS_LEFT.clone();
    if has_left.wait_for(|left| *left).await.is_err() {
        std::future::pending::<()>().await;
    }
}
