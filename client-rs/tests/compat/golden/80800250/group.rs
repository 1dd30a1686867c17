// The group of docs/GUIDE.md, word for word, in a function.

async fn group(client: &Client, shutdown: impl Future<Output = ()>) -> Result<(), Error> {
let group = client.group("orders", 256).ttl(Duration::from_secs(5));
group.run_until(shutdown, |partition| async move {
    while !partition.is_stopping() {
        process_batch(partition.number(), partition.token()).await?;
    }
    Ok(())                                                // after the last checkpoint: it moves now
}).await
}
