//! The program that the script `ring` builds.

use std::time::Duration;

use quire_client::{Client, NewTopic, Profile, Record, Transport};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // This panics if rustls has two providers.
    let _ = rustls::ClientConfig::builder();

    let admin = Client::builder().wait_for_broker(Duration::from_secs(60)).connect().await?.admin();
    admin.create_topic(NewTopic::new("orders")).await?;
    let user = admin.create_user("shop").await?;

    for transport in [Transport::Tcp, Transport::Quic] {
        let client = Client::connect_with(Profile::load(None)?.transport(transport)).await?;
        client.producer().build().send("orders", Record::from_value("paid")).await?;

        // ring has generated this user's key.
        assert_eq!(Client::connect_with(user.clone().transport(transport)).await?.principal(), "shop");
    }
    Ok(())
}
