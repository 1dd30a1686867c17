// The group of docs/use/rust.md, word for word, in a function.

async fn group(client: &Client, shutdown: impl Future<Output = ()>) -> Result<(), Error> {
let group = client.group("orders", 256).ttl(Duration::from_secs(5)).patient();
group.run_restarting(shutdown, |partition| async move {
    while !partition.is_stopping() {
        process_batch(partition.number(), partition.token()).await?;
    }
    Ok(())                                                // the partition can move now
}, |number, error| {
    eprintln!("partition {number}: {error}");
    Ok(())                                                // the work starts again after a pause
}).await
}
