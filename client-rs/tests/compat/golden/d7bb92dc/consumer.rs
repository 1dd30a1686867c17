use std::sync::Arc;
use std::time::Duration;

use leasehold::Client;
use leasehold::group::Partition;
use tokio::signal::unix::{SignalKind, signal};
use tokio_postgres::{Client as Database, NoTls};

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The advisory lock keeps workers that start together from creating a table twice.
const TABLES: &str = "SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS checkpoints (partition bigint PRIMARY KEY, token bigint, next bigint);
    CREATE TABLE IF NOT EXISTS results (partition bigint, record bigint, token bigint, result text)";

/// Shuts out earlier owners, and returns where to continue. No row if there is a later owner.
const TAKE_OVER: &str = "INSERT INTO checkpoints VALUES ($1, $2, 0) ON CONFLICT (partition)
    DO UPDATE SET token = $2 WHERE checkpoints.token <= $2 RETURNING next";

/// Stores a result and moves the checkpoint, or does neither.
const STORE: &str = "WITH moved AS (
        UPDATE checkpoints SET next = $3::bigint + 1 WHERE partition = $1 AND token = $2 RETURNING 1
    ) INSERT INTO results SELECT $1, $3, $2, $4 FROM moved";

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let (Some(endpoints), Some(database)) = (arguments.next(), arguments.next()) else {
        return Err("usage: consumer CLUSTER-ADDRESS POSTGRESQL-CONNECTION".into());
    };
    let (database, connection) = tokio_postgres::connect(&database, NoTls).await?;
    tokio::spawn(connection);
    database.batch_execute(TABLES).await?;
    let database = Arc::new(database);
    let mut terminate = signal(SignalKind::terminate())?;
    let terminated = async move { terminate.recv().await.unwrap_or(()) };

    let client = Client::connect(&endpoints).await?;
    let group = client.group("consumers", 16).ttl(Duration::from_secs(2));
    let work = |partition| consume(partition, Arc::clone(&database));
    let on_error = |number, error| {
        // This program does not reconnect, so only its supervisor can help then.
        if database.is_closed() {
            return Err(error);
        }
        eprintln!("partition {number} failed and will be restarted: {error}");
        Ok(())
    };
    group.run_restarting(terminated, work, on_error).await
}

async fn consume(partition: Partition, database: Arc<Database>) -> Result<(), Failure> {
    let (number, token) = (i64::from(partition.number()), i64::try_from(partition.token().0)?);
    let Some(row) = database.query_opt(TAKE_OVER, &[&number, &token]).await? else { return Ok(()) };
    for record in row.get::<_, i64>(0).. {
        let result = read(number, record).await.to_uppercase();
        let stored = database.execute(STORE, &[&number, &token, &record, &result]).await?;
        if stored == 0 || partition.is_stopping() {
            break;
        }
    }
    Ok(())
}

/// Stands for the stream, such as a topic of Kafka.
async fn read(partition: i64, record: i64) -> String {
    tokio::time::sleep(Duration::from_millis(20)).await;
    format!("record {record} of {partition}")
}
