//! The socket of a listener. The address `::` means all addresses of the host, on every system.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::io::Errno;
use socket2::{Domain, Socket, Type};

/// Returns a socket that is bound to `address`.
pub(crate) fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let is_dual = address.ip() == Ipv6Addr::UNSPECIFIED;
    let socket = match Socket::new(Domain::for_address(address), kind, None) {
        // The kernel has no IPv6.
        Err(error) if is_dual && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {
            return bind((Ipv4Addr::UNSPECIFIED, address.port()).into(), kind);
        }
        socket => socket?,
    };
    if is_dual {
        socket.set_only_v6(false)?;
    }
    // With this option, two UDP sockets could share a port.
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.bind(&address.into())?;
    Ok(socket)
}
