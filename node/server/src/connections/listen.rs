//! Opens listening sockets.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::io::Errno;
use tokio::net::{TcpListener, TcpSocket};

/// The number of connections that may wait to be accepted.
const BACKLOG: u32 = 1024;

/// Listens on `address`. `[::]` means all addresses of both families, also on a kernel without IPv6.
pub fn listen_on(address: SocketAddr) -> io::Result<TcpListener> {
    let is_any = address.ip() == Ipv6Addr::UNSPECIFIED;
    if address.is_ipv4() {
        return listen(TcpSocket::new_v4()?, address);
    }
    let socket = match TcpSocket::new_v6() {
        Err(error) if is_any && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {
            return listen(
                TcpSocket::new_v4()?,
                (Ipv4Addr::UNSPECIFIED, address.port()).into(),
            );
        }
        socket => socket?,
    };

    if is_any {
        rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    }
    listen(socket, address)
}

fn listen(socket: TcpSocket, address: SocketAddr) -> io::Result<TcpListener> {
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
