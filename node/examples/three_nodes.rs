//! Starts three nodes, adds a file on one, stops it, and reads the file on another:
//! `cargo run -p p2p-node --example three_nodes`.

use std::{error::Error, path::Path};

use futures::TryStreamExt as _;
use p2p_node::{AddOptions, Node, Settings};

const TEXT: &str = "hello from a node that has stopped";

/// Returns the defaults of `p2p-node daemon`, restricted to the loopback.
fn settings(directory: &Path, label: &str) -> Result<Settings, Box<dyn Error>> {
    let mut settings = Settings::new(&directory.join(label))?;
    settings.label = label.into();
    settings.mdns = false;
    settings.listen = vec!["/ip4/127.0.0.1/tcp/0".parse()?];
    Ok(settings)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    // The first node creates a private network. Its code has only its own address, so the other two nodes find each
    // other through the DHT.
    let laptop = Node::start(settings(directory.path(), "laptop")?).await?;
    let code = laptop.join_code().await?;
    let nas = Node::start(settings(directory.path(), "nas")?.join(&code)?).await?;
    laptop.wait_for_peers(1).await?;
    let desk = Node::start(settings(directory.path(), "desk")?.join(&code)?).await?;
    laptop.wait_for_peers(2).await?;
    desk.wait_for_peers(2).await?;
    for peer in desk.peers().await? {
        println!("desk found {} through {}", peer.label.unwrap_or(peer.peer_id), peer.source);
    }

    let options = AddOptions { name: Some("greeting".to_owned()), replicas: Some(2), ..AddOptions::default() };
    let added = laptop.add(TEXT.as_bytes(), options).await?;
    println!("laptop added {} with {} copies", added.cid, added.replicas.min);
    for peer in laptop.look_up(&added.cid).await?.closest {
        let holds = if peer.holds == Some(true) { "holds it" } else { "" };
        println!("  distance {:.8}  {:6}  {holds}", peer.distance, peer.label.unwrap_or(peer.peer_id));
    }
    laptop.stop().await?;

    for entry in desk.names().await? {
        println!("desk lists {}, version {}", entry.name, entry.version);
    }
    let pieces: Vec<_> = desk.read("greeting").await?.try_collect().await?;
    let text = String::from_utf8(pieces.concat())?;
    println!("desk read: {text}");
    assert_eq!(text, TEXT);

    nas.stop().await?;
    desk.stop().await?;
    Ok(())
}

#[test]
fn example_runs() {
    main().expect("it runs to its end");
}
