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
static IS_CLOSED: LazyLock<watch::Receiver<bool>> = LazyLock::new(|| {
    let (sender, receiver) = watch::channel(false);
    let thread = std::thread::Builder::new().name("reader".to_owned());
    drop(thread.spawn(move || {
        if block_until_closed() {
            sender.send_replace(true);
        }
    }));
    receiver
});

fn block_until_closed() -> bool {
    let output = stdout();
    let mut poll_fds = [PollFd::new(&output, PollFlags::empty())];
    loop {
        match poll(&mut poll_fds, None) {
            Ok(_) => return true,
            Err(Errno::INTR) => {}
            Err(_cannot_poll) => return false,
        }
    }
}

/// Waits until standard output no longer has a reader.
pub(super) async fn closed() {
    let mut receiver = IS_CLOSED.clone();
    if receiver.wait_for(|is_closed| *is_closed).await.is_err() {
        std::future::pending::<()>().await;
    }
}
