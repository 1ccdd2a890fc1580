//! Does the steps of ../stories.py with the crate etcd-client: one line in, one line out.
//!
//! The crate neither repeats calls nor reopens streams, and it sends calls to members that are down. So its users do
//! both, as here.

use std::error::Error as _;
use std::time::Duration;
use std::{env, fs, io, iter};

use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, Error, GetOptions, Identity,
    LockOptions, LockResponse, PutOptions, TlsOptions, Txn, TxnOp, TxnOpResponse, WatchOptions,
    WatchStream,
};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

const PAUSE: Duration = Duration::from_millis(200);

/// Whether the call went to a member that is down. No other error is a reason to repeat it.
fn is_refused(error: &Error) -> bool {
    let Error::GRpcStatus(status) = error else {
        return false;
    };
    iter::successors(status.source(), |&cause| cause.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
}

/// Repeats a call while it reaches no server.
macro_rules! connected {
    ($call:expr) => {
        loop {
            match $call.await {
                Err(error) if is_refused(&error) => sleep(PAUSE).await,
                done => break done,
            }
        }
    };
}

struct Story {
    client: Client,
    watch: Option<WatchStream>,
    next_revision: i64,
    lease: i64,
    lock: Vec<u8>,
    rival: Option<JoinHandle<Result<LockResponse, Error>>>,
}

impl Story {
    async fn step(&mut self, words: &[&str]) -> Outcome<String> {
        let client = &mut self.client;
        match *words {
            ["put", key, value] => _ = connected!(client.put(key, value, None))?,
            ["get", key, revision] => {
                let options = GetOptions::new().with_revision(revision.parse()?);
                let found = connected!(client.get(key, Some(options.clone())))?;
                return Ok(found.kvs()[0].value_str()?.into());
            }
            ["swap", key, old, new] => {
                let txn = Txn::new()
                    .when([Compare::value(key, CompareOp::Equal, old)])
                    .and_then([TxnOp::put(key, new, None)])
                    .or_else([TxnOp::get(key, None)]);
                if let TxnOpResponse::Get(found) =
                    &connected!(client.txn(txn.clone()))?.op_responses()[0]
                {
                    return Ok(format!("found {}", found.kvs()[0].value_str()?));
                }
            }
            ["fill", first, end] => {
                let keys = (first.parse()?..end.parse()?).map(range_key);
                let puts: Vec<_> = keys
                    .map(|key| TxnOp::put(key.clone(), key.repeat(100), None))
                    .collect();
                connected!(client.txn(Txn::new().and_then(puts.clone())))?;
            }
            ["range"] => {
                let found =
                    connected!(client.get("ann/r/", Some(GetOptions::new().with_prefix())))?;
                let right = found
                    .kvs()
                    .iter()
                    .zip((0..).map(range_key))
                    .filter(|(pair, key)| {
                        pair.key() == key.as_bytes() && pair.value() == key.repeat(100).as_bytes()
                    });
                return Ok(format!("{} of {} right", right.count(), found.kvs().len()));
            }
            ["watch", revision] => {
                self.next_revision = revision.parse()?;
                self.open_watch().await?;
            }
            ["events"] => return self.events().await,
            ["lease", key, seconds] => {
                self.lease = put_leased(client, key, seconds.parse()?).await?;
                tokio::spawn(keep_alive(client.clone(), self.lease));
            }
            ["revoke"] => _ = connected!(client.lease_revoke(self.lease))?,
            ["abandon", key, seconds] => _ = put_leased(client, key, seconds.parse()?).await?,
            ["lock"] => self.lock = lock(client.clone(), self.lease).await?.key().into(),
            ["contend"] => {
                let lease = connected!(client.lease_grant(600, None))?.id();
                let rival = self.rival.insert(tokio::spawn(lock(client.clone(), lease)));
                match timeout(Duration::from_secs(2), rival).await {
                    Ok(done) => _ = done??,
                    Err(_) => return Ok("kept out".into()),
                }
            }
            ["unlock"] => {
                connected!(client.unlock(self.lock.clone()))?;
                self.rival.take().ok_or("no rival")?.await??;
            }
            _ => return Err(format!("no such step: {words:?}").into()),
        }
        Ok("ok".into())
    }

    async fn open_watch(&mut self) -> Outcome<()> {
        let options = WatchOptions::new()
            .with_prefix()
            .with_start_revision(self.next_revision);
        let mut watch = connected!(self.client.watch("ann/w/", Some(options.clone())))?;
        let created = watch.message().await?.ok_or("closed")?;
        if created.canceled() {
            return Err(created.cancel_reason().into());
        }
        self.watch = Some(watch);
        Ok(())
    }

    async fn events(&mut self) -> Outcome<String> {
        let response = loop {
            match self.watch.as_mut().ok_or("no watch")?.message().await {
                // The connection has failed: an error that a server has sent has no source.
                Err(Error::GRpcStatus(status)) if status.source().is_some() => {
                    self.open_watch().await?
                }
                done => break done?.ok_or("closed")?,
            }
        };
        if response.compact_revision() > 0 {
            return Err("compacted".into());
        }
        let mut events = Vec::new();
        for event in response.events() {
            let pair = event.kv().ok_or("no key")?;
            let kind = event.event_type().as_str_name();
            events.push(format!("{kind} {}={}", pair.key_str()?, pair.value_str()?));
            self.next_revision = pair.mod_revision() + 1;
        }
        Ok(events.join(", "))
    }
}

fn range_key(place: usize) -> String {
    format!("ann/r/{place:04}")
}

async fn put_leased(client: &mut Client, key: &str, seconds: i64) -> Result<i64, Error> {
    let lease = connected!(client.lease_grant(seconds, None))?.id();
    connected!(client.put(key, "leased", Some(PutOptions::new().with_lease(lease))))?;
    Ok(lease)
}

async fn lock(mut client: Client, lease: i64) -> Result<LockResponse, Error> {
    connected!(client.lock("ann/lock", Some(LockOptions::new().with_lease(lease))))
}

/// Renews the lease until it has ended, on a new stream after each failure.
async fn keep_alive(mut client: Client, lease: i64) {
    loop {
        match client.lease_keep_alive(lease).await {
            Ok((mut keeper, mut answers)) => {
                while keeper.keep_alive().await.is_ok()
                    && matches!(answers.message().await, Ok(Some(_)))
                {
                    sleep(Duration::from_secs(5)).await;
                }
            }
            Err(Error::LeaseKeepAliveError(_)) => return,
            Err(_) => sleep(PAUSE).await,
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let tls = TlsOptions::new()
        .ca_certificate(Certificate::from_pem(fs::read("ca.pem")?))
        .identity(Identity::from_pem(
            fs::read("client.pem")?,
            fs::read("client.key")?,
        ));
    let mut options = ConnectOptions::new().with_tls(tls);
    let login = env::var("LOGIN")?;
    if !login.is_empty() {
        options = options
            .with_user(login, env::var("PASSWORD")?)
            .with_auto_token_refresh(true);
    }
    let endpoints = env::var("ENDPOINTS")?;
    let client = Client::connect(Vec::from_iter(endpoints.split(',')), Some(options)).await?;
    let mut story = Story {
        client,
        watch: None,
        next_revision: 0,
        lease: 0,
        lock: Vec::new(),
        rival: None,
    };
    while let Some(line) = spawn_blocking(|| io::stdin().lines().next()).await? {
        match story.step(&Vec::from_iter(line?.split(' '))).await {
            Ok(outcome) => println!("{outcome}"),
            Err(error) => println!("error: {error}"),
        }
    }
    Ok(())
}
