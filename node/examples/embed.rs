//! Embeds a node in a program: `cargo run -p p2p-node --example embed`.

use futures::{StreamExt as _, TryStreamExt as _};
use p2p_node::{AddOptions, Node, Settings};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    // The defaults of `p2p-node daemon` (a new private network), restricted here to the loopback.
    let mut settings = Settings::new(directory.path())?;
    settings.mdns = false;
    settings.listen = vec!["/ip4/127.0.0.1/tcp/0".parse()?];
    let node = Node::start(settings).await?;
    let mut updates = node.watch().await?;

    let options = AddOptions { name: Some("greeting".to_owned()), ..AddOptions::default() };
    let added = node.add(&b"hello, all of you"[..], options).await?;
    println!("added {} ({} bytes)", added.cid, added.size);

    let update = updates.next().await.ok_or("the node stopped")??;
    println!("{} {}", update.event, update.name);

    let bytes: Vec<_> = node.read("greeting").await?.try_collect().await?;
    println!("{}", String::from_utf8(bytes.concat())?);
    node.stop().await?;
    Ok(())
}

#[test]
fn example_runs() {
    main().expect("it runs to its end");
}
