//! A listener that can wait for its first connection before the server starts.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use axum::serve;
use quire_command::failure::{Failure, describe_io};
use tokio::net::{TcpListener, TcpStream};

use crate::DEFAULT_ADDRESS;

pub struct Listener {
    socket: TcpListener,
    /// A connection that the server has not received yet.
    waiting: Option<(TcpStream, SocketAddr)>,
}

impl Listener {
    /// Starts listening, by default on [`DEFAULT_ADDRESS`] or a free port. Also returns the address for links.
    pub async fn bind(listen: Option<SocketAddr>) -> Result<(Listener, SocketAddr), Failure> {
        let wanted = listen.unwrap_or(DEFAULT_ADDRESS);
        let failure = |error: io::Error| {
            Failure::failed(format!("the console cannot listen on {wanted}: {}", describe_io(&error)))
                .hint("choose another address; port 0 takes any free port")
        };
        let listener = match TcpListener::bind(wanted).await {
            Err(_) if listen.is_none() => TcpListener::bind((wanted.ip(), 0)).await,
            bound => bound,
        };
        let listener = listener.map_err(failure)?;
        let mut address = listener.local_addr().map_err(failure)?;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Ok((Listener { socket: listener, waiting: None }, address))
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
        quire_base::tcp::detect_dead_peer(&stream);
        (stream, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}
