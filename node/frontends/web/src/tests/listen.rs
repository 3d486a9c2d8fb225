//! The HTTP listeners.

use std::{io, net::Ipv4Addr};

use crate::listen::{HttpBinding, WRITE_TIMEOUT, bind, listen_at};
use p2p_node_api::server::HttpListener as _;
use p2p_node_daemon::error::{Error, Result};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::Instant};
use tokio_util::sync::CancellationToken;

#[tokio::test(start_paused = true)]
async fn busy_address_is_retried_unless_given_interactively() -> Result<()> {
    let failed = |why: io::Error| Error::failed(why.to_string());
    let other = bind((Ipv4Addr::LOCALHOST, 0).into()).await.map_err(failed)?;
    let address = other.address();
    let refused = listen_at(address, "metrics", true).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("--metrics")));
    let awaited = listen_at(address, "metrics", false).await?;
    assert_eq!(awaited.address(), None);
    drop(other);
    let opened = awaited.wait_until_bound(&CancellationToken::new()).await;
    assert_eq!(opened.map(|listening| listening.address()), Some(address));
    let stopped = CancellationToken::new();
    stopped.cancel();
    assert!(HttpBinding::Pending(address).wait_until_bound(&stopped).await.is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn stalled_client_is_disconnected() -> io::Result<()> {
    let listening = bind((Ipv4Addr::LOCALHOST, 0).into()).await?;
    let (silent, taken) = tokio::join!(TcpStream::connect(listening.address()), listening.accept());
    let (_silent, (mut taken, _)) = (silent?, taken?);
    let began = Instant::now();
    let piece = vec![0; 1 << 20];
    let outcome = loop {
        if let Err(why) = taken.write_all(&piece).await {
            break why.kind();
        }
    };
    assert_eq!((outcome, began.elapsed() >= WRITE_TIMEOUT), (io::ErrorKind::TimedOut, true));
    Ok(())
}
