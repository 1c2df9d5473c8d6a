use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;
use crate::server::{Shutdown, bind, serve_within, standard_routes};
use crate::{Net, TcpNet};

const DEADLINE: Duration = Duration::from_secs(30);
const HANDSHAKE: Duration = Duration::from_millis(200);

/// Runs a server with these limits until the returned `Shutdown` stops it.
async fn server(total: usize, per_address: usize) -> (SocketAddr, Shutdown) {
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    let listener = bind(&net, (Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
    let (address, shutdown) = (listener.local, Shutdown::default());
    let limits = Limits { handshake: HANDSHAKE, total, per_address };
    tokio::spawn(serve_within(
        limits,
        Arc::default(),
        Default::default(),
        listener,
        standard_routes("pando.mon.v1").await,
        shutdown.clone(),
    ));
    (address, shutdown)
}

/// Waits until the server has closed a connection.
async fn closed(mut stream: TcpStream) {
    let mut rest = Vec::new();
    let closing = stream.read_to_end(&mut rest);
    // The connection may be reset, because the server has not read all data.
    let _ = tokio::time::timeout(DEADLINE, closing).await.expect("the connection is closed");
}

async fn is_served(address: SocketAddr) -> bool {
    let channel = crate::channel(&(Arc::new(TcpNet) as Arc<dyn Net>), &address.to_string()).unwrap();
    tokio::time::timeout(DEADLINE, crate::answers(channel)).await.expect("an answer")
}

#[tokio::test]
async fn silent_connections_are_closed() {
    let (address, shutdown) = server(3, 3).await;
    let silent = TcpStream::connect(address).await.unwrap();
    let mut hesitant = TcpStream::connect(address).await.unwrap();
    hesitant.write_all(b"PRI * HTTP").await.unwrap();
    let another = TcpStream::connect(address).await.unwrap();
    closed(TcpStream::connect(address).await.unwrap()).await;
    for stream in [silent, hesitant, another] {
        closed(stream).await;
    }
    assert!(is_served(address).await);
    shutdown.stop();
}

#[tokio::test]
async fn an_established_connection_may_be_idle() {
    let (address, shutdown) = server(2, 2).await;
    let mut idle = TcpStream::connect(address).await.unwrap();
    // The preface, and an empty SETTINGS frame.
    idle.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    // The connection is silent for longer than the time limit of the handshake.
    closed(TcpStream::connect(address).await.unwrap()).await;
    // The answer to the PING frame follows the frames that the server has sent before.
    idle.write_all(b"\0\0\x08\x06\0\0\0\0\0pando-01").await.unwrap();
    let answered = async {
        let mut read = Vec::new();
        while !read.windows(8).any(|bytes| bytes == b"pando-01") {
            assert_ne!(idle.read_buf(&mut read).await.unwrap(), 0, "the server has closed it");
        }
    };
    tokio::time::timeout(DEADLINE, answered).await.expect("an answer to the ping");
    shutdown.stop();
}

#[test]
fn one_address_cannot_use_all_connections() {
    let mut admission = Admission::new(Limits { handshake: HANDSHAKE, total: 3, per_address: 2 }, Arc::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let _entered = runtime.enter();
    let mut connect = |last: u8| {
        let (near, _) = tokio::io::duplex(1);
        admission.admit(Ok(BoxIo::of(near, Ipv4Addr::new(10, 0, 0, last).into())))
    };
    let (first, second) = (connect(1), connect(1));
    assert!(first.is_some() && second.is_some() && connect(1).is_none());
    let third = connect(2);
    assert!(third.is_some() && connect(3).is_none(), "the total");
    drop(first);
    assert!(connect(1).is_some());
}
