//! A listener that can wait for its first connection before the server starts.

use std::io;
use std::net::SocketAddr;

use axum::serve;
use tokio::net::{TcpListener, TcpStream};

pub struct Listener {
    socket: TcpListener,
    /// A connection that the server has not received yet.
    waiting: Option<(TcpStream, SocketAddr)>,
}

impl Listener {
    pub fn new(socket: TcpListener) -> Listener {
        Listener { socket, waiting: None }
    }

    /// Accepts a connection, and keeps it for the server.
    pub async fn wait_for_connection(&mut self) {
        self.waiting = Some(serve::Listener::accept(self).await);
    }
}

impl serve::Listener for Listener {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        let (stream, address) = match self.waiting.take() {
            Some(connection) => connection,
            // axum logs errors and continues.
            None => serve::Listener::accept(&mut self.socket).await,
        };
        // Nagle's algorithm would hold back small events.
        drop(stream.set_nodelay(true));
        quire_command::detect_dead_peer(&stream);
        (stream, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}
