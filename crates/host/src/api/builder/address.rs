//! The addresses at which a host can listen.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, ToSocketAddrs};

/// An address for [`HostBuilder::listen`](crate::HostBuilder::listen). Unlike [`ToSocketAddrs`],
/// it keeps the name of the machine, for which the certificate of a host is valid.
pub trait ListenAddress: ToSocketAddrs {
    /// Returns the part before the port, if the address is a text.
    fn machine(&self) -> Option<&str> {
        None
    }
}

impl ListenAddress for str {
    fn machine(&self) -> Option<&str> {
        Some(self.rsplit_once(':')?.0)
    }
}

impl ListenAddress for String {
    fn machine(&self) -> Option<&str> {
        self.as_str().machine()
    }
}

impl ListenAddress for (&str, u16) {
    fn machine(&self) -> Option<&str> {
        Some(self.0)
    }
}

impl ListenAddress for (String, u16) {
    fn machine(&self) -> Option<&str> {
        Some(&self.0)
    }
}

impl<T: ListenAddress + ?Sized> ListenAddress for &T {
    fn machine(&self) -> Option<&str> {
        (**self).machine()
    }
}

impl ListenAddress for SocketAddr {}
impl ListenAddress for SocketAddrV4 {}
impl ListenAddress for SocketAddrV6 {}
impl ListenAddress for (IpAddr, u16) {}
impl ListenAddress for (Ipv4Addr, u16) {}
impl ListenAddress for (Ipv6Addr, u16) {}
impl ListenAddress for &[SocketAddr] {}

/// Returns the DNS name in an address, unless it has an IP address.
pub(super) fn name_in(address: &impl ListenAddress) -> Option<String> {
    let is_name = |it: &&str| !it.contains(':') && it.parse::<IpAddr>().is_err();
    address.machine().filter(is_name).map(str::to_owned)
}
