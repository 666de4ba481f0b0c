//! The limits of the store, its shutdown, and the retries of its client.

use std::process::Command;

use almadia_ranges::{Client, Failed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::{Cluster, PROGRAM, eventually, succeed};

#[test]
fn the_demo_runs() {
    let output = Command::new(PROGRAM).output().unwrap();
    let [text, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{text}{errors}");
    assert!(
        text.contains("splits at") && text.contains("machine 4: restoring"),
        "{text}"
    );
}

#[test]
fn a_lost_directory_is_not_created_again() {
    let cluster = Cluster::new(3);
    let output = cluster.command(1).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot open the store"));
    assert_eq!(cluster.directory.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn a_write_without_a_reply_is_not_retried() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = Client::new(vec![server.local_addr().unwrap()]);
    let hang_up = async {
        let (mut stream, _) = server.accept().await.unwrap();
        stream.read_exact(&mut [0; 6]).await.unwrap();
        drop(stream);
        server.accept().await
    };
    tokio::select! {
        result = client.put("key", Some("value")) => assert_eq!(result, Err(Failed::Unknown)),
        _ = hang_up => panic!("the client has connected again"),
    }
}

#[tokio::test]
async fn large_values_survive_bad_input_a_move_and_a_shutdown() {
    let mut cluster = Cluster::running(4, u32::MAX);
    let mut client = cluster.client();
    let largest = "v".repeat((64 << 10) - 1);
    // Their snapshot has three chunks.
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    for key in keys {
        succeed(async || client.put(key, Some(&largest)).await).await;
    }
    let refused = [
        client.put("ab", Some(&largest)).await,
        client.move_range("a", 1, 9).await,
    ];
    assert!(
        refused
            .iter()
            .all(|it| matches!(it, Err(Failed::Invalid(_))))
    );

    // Frames that are too large or malformed, from a client and from a peer, and an unknown thread.
    for bytes in [
        &[255, 0, 2, 0, 0][..],
        &[255, 0, 0, 0, 1, 0xc1],
        &[0, 255, 255, 255, 255],
        &[0, 0, 0, 0, 1, 255],
        &[9],
    ] {
        let connect = async || TcpStream::connect(cluster.addresses[0]).await.ok();
        let mut stream = eventually("a connection", connect).await;
        stream.write_all(bytes).await.unwrap();
        assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0);
    }
    succeed(async || client.move_range("a", 1, 4).await).await;

    for dialogue in cluster.processes.values_mut() {
        let id = dialogue.process.id().to_string();
        assert!(Command::new("kill").arg(id).status().unwrap().success());
        let status = eventually("the end", async || dialogue.process.try_wait().unwrap()).await;
        assert!(status.success());
    }
    [3, 4].into_iter().for_each(|it| cluster.start(it));
    let mut client = Client::new(vec![cluster.addresses[3]; 4]);
    for key in keys {
        assert!(succeed(async || client.get(key).await).await.as_ref() == Some(&largest));
    }
}
