use etcd_client::Client;
use quorate::{Server, Settings};

#[tokio::test]
async fn three_members_go_on_without_one() -> Result<(), Box<dyn std::error::Error>> {
    // Founders must know each other's peer URLs before they start. Ports for clients are chosen freely.
    let free_port = || std::net::TcpListener::bind("127.0.0.1:0");
    let peers = [free_port()?, free_port()?, free_port()?].map(|port| format!("http://{}", port.local_addr().unwrap()));
    let cluster = format!("a={},b={},c={}", peers[0], peers[1], peers[2]);

    let (dir, mut servers) = (tempfile::tempdir()?, Vec::new());
    for (name, peer) in ["a", "b", "c"].into_iter().zip(&peers) {
        let settings = Settings::new(dir.path().join(name))
            .flag("name", name)
            .flag("listen-peer-urls", peer)
            .flag("initial-cluster", &cluster);
        servers.push(Server::start(settings).await?);
    }
    for server in &servers {
        server.ready().await?;
    }
    let mut client = Client::connect(servers[0].client_urls(), None).await?;
    client.put("greeting", "hello", None).await?;

    servers.remove(0).stop().await?;

    let mut client = Client::connect(servers[0].client_urls(), None).await?;
    let before = client.get("greeting", None).await?;
    assert_eq!(before.kvs()[0].value_str()?, "hello");
    client.put("greeting", "hello again", None).await?;
    for server in servers {
        server.stop().await?;
    }
    Ok(())
}
