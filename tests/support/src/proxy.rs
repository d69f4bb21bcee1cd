//! An HTTP proxy that knows only CONNECT, and records what it is asked for.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::Arc;

use parking_lot::Mutex;

/// A proxy that serves until the test's process ends.
pub struct ProxyMock {
    pub address: SocketAddr,
    targets: Arc<Mutex<Vec<String>>>,
}

impl ProxyMock {
    /// `route` gets the `HOST:PORT` of a request, and returns the address to connect to, or the status to refuse with.
    pub fn start(
        address: impl ToSocketAddrs,
        route: impl Fn(&str) -> Result<SocketAddr, u16> + Send + 'static,
    ) -> io::Result<ProxyMock> {
        let listener = TcpListener::bind(address)?;
        let proxy = ProxyMock { address: listener.local_addr()?, targets: Arc::default() };

        let targets = Arc::clone(&proxy.targets);
        std::thread::spawn(move || {
            for mut client in listener.incoming().map_while(Result::ok) {
                let Ok(target) = read_target(&mut client) else { continue };
                let routed = route(&target);
                targets.lock().push(target);
                std::thread::spawn(move || answer(client, routed));
            }
        });
        Ok(proxy)
    }

    /// The `HOST:PORT` of each request so far.
    pub fn targets(&self) -> Vec<String> {
        self.targets.lock().clone()
    }
}

fn read_target(client: &mut TcpStream) -> io::Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        head.extend(byte);
    }
    Ok(String::from_utf8_lossy(&head).split(' ').nth(1).unwrap_or_default().to_owned())
}

fn answer(mut client: TcpStream, routed: Result<SocketAddr, u16>) -> io::Result<()> {
    let server = match routed {
        Ok(address) => TcpStream::connect(address)?,
        Err(status) => return write!(client, "HTTP/1.1 {status} No\r\nContent-Length: 0\r\n\r\n"),
    };
    client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n")?;

    let forward = |mut from: TcpStream, mut to: TcpStream| {
        drop(io::copy(&mut from, &mut to));
        to.shutdown(Shutdown::Both)
    };
    let back = (server.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || forward(back.0, back.1));
    forward(client, server)
}
