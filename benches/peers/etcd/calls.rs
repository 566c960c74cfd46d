//! etcd's watches, locks and leases. Field numbers are those of its `rpc.proto` and `v3lock.proto`.

use crate::coordination::{Coordinator, LEASE_TTL};
use crate::measure::VALUE;
use crate::measure::grpc::{
    DATA, END, END_HEADERS, EtcdClient, HEADERS, PREFIX_BYTES, headers, put_field, put_frame,
    with_prefix,
};
use std::sync::LazyLock;
use tokio::time::{Instant, sleep_until};

const BROKE: &str = "the connection to etcd holds";

/// A client that connects at its first call.
pub struct EtcdNode {
    port: u16,
    client: Option<EtcdClient>,
    /// The ID of the lease used for locks, which outlasts the benchmark, and the held lock's key.
    lock: (u64, Vec<u8>),
}

/// A bidirectional gRPC stream.
pub struct Stream {
    client: EtcdClient,
    /// Received bytes that have not been parsed yet.
    buffer: Vec<u8>,
}

fn take_number(bytes: &mut &[u8]) -> u64 {
    let length = bytes.iter().position(|byte| *byte < 0x80).expect("a whole number") + 1;
    let digits = bytes.split_off(..length).expect("they are there");
    digits.iter().rev().fold(0, |number, digit| number << 7 | u64::from(digit & 0x7f))
}

/// Returns the protobuf fields with the number `wanted`, each as (integer or length, bytes).
fn fields(mut message: &[u8], wanted: u64) -> Vec<(u64, &[u8])> {
    let mut found = Vec::new();
    while !message.is_empty() {
        let (tag, number) = (take_number(&mut message), take_number(&mut message));
        let length = if tag & 7 == 2 { number as usize } else { 0 };
        let bytes = message.split_off(..length).expect("a whole field");
        found.extend((tag >> 3 == wanted).then_some((number, bytes)));
    }
    found
}

fn number_field(field: u8, mut number: u64) -> Vec<u8> {
    let mut out = vec![field << 3];
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
    out
}

fn field(number: u8, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_field(&mut out, number, value);
    out
}

fn range_of(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("it is not empty") += 1;
    [field(1, prefix.as_bytes()), field(2, &end)].concat()
}

impl Stream {
    async fn open(port: u16, method: &str) -> Stream {
        let mut client = EtcdClient::connect(port).await;
        put_frame(&mut client.out, HEADERS, END_HEADERS, 1, &headers(method));
        Stream { client, buffer: Vec::new() }
    }

    fn queue(&mut self, message: &[u8]) {
        put_frame(&mut self.client.out, DATA, 0, 1, &with_prefix(message));
    }

    async fn send(&mut self, message: &[u8]) {
        self.queue(message);
        self.client.flush().await.expect(BROKE);
    }

    async fn next(&mut self) -> Vec<u8> {
        loop {
            let length = self.buffer.get(1..).and_then(<[u8]>::first_chunk).copied();
            let end = length.map(|length| PREFIX_BYTES + u32::from_be_bytes(length) as usize);
            if let Some(end) = end.filter(|end| *end <= self.buffer.len()) {
                return self.buffer.drain(..end).as_slice()[PREFIX_BYTES..].to_vec();
            }
            let (kind, flags, stream, body) = self.client.next_frame().await.expect(BROKE);
            assert!(stream == 0 || flags & END == 0, "etcd has ended a stream");
            if kind == DATA {
                self.buffer.extend_from_slice(&body);
            }
            self.client.grant_window(Some(1));
            self.client.flush().await.expect(BROKE);
        }
    }
}

impl EtcdNode {
    pub fn new(port: u16) -> EtcdNode {
        EtcdNode { port, client: None, lock: (0, Vec::new()) }
    }

    async fn call(&mut self, method: &str, message: &[u8]) -> Vec<u8> {
        if self.client.is_none() {
            self.client = Some(EtcdClient::connect(self.port).await);
        }
        let client = self.client.as_mut().expect("it was just made");
        let answer = client.call(&headers(method), message).await.expect(BROKE);
        assert!(!answer.is_empty(), "etcd refused {method}; see its log");
        answer
    }

    /// Writes a key if it still has this revision, as Kubernetes does. Returns the new revision.
    pub async fn update(&mut self, key: &str, revision: u64) -> u64 {
        const MOD_REVISION: u64 = 2;
        let (target, key) = (number_field(2, MOD_REVISION), key.as_bytes());
        let compare = [target, field(3, key), number_field(6, revision)].concat();
        let put = field(2, &[field(1, key), field(2, VALUE)].concat());
        let txn = [field(1, &compare), field(2, &put), field(3, &field(1, &field(1, key)))];
        let answer = self.call("etcdserverpb.KV/Txn", &txn.concat()).await;
        assert!(!fields(&answer, 2).is_empty(), "each key has one writer");
        fields(fields(&answer, 1)[0].1, 3)[0].0
    }

    /// The first page of a prefix; returns how many keys it has.
    pub async fn list(&mut self, prefix: &str, limit: u64) -> usize {
        let page = [range_of(prefix), number_field(3, limit)].concat();
        fields(&self.call("etcdserverpb.KV/Range", &page).await, 2).len()
    }

    async fn grant(&mut self, seconds: u64) -> u64 {
        fields(&self.call("etcdserverpb.Lease/LeaseGrant", &number_field(1, seconds)).await, 2)[0].0
    }
}

impl Coordinator for EtcdNode {
    type Events = Stream;
    type Leases = ();

    async fn put(&mut self, key: &str) {
        self.call("etcdserverpb.KV/Put", &[field(1, key.as_bytes()), field(2, VALUE)].concat())
            .await;
    }

    async fn count(&mut self, prefix: &str) -> u64 {
        let count_only = [range_of(prefix), number_field(9, 1)].concat();
        let answer = self.call("etcdserverpb.KV/Range", &count_only).await;
        fields(&answer, 4).first().map_or(0, |(count, _)| *count)
    }

    async fn watch(self, prefixes: Vec<String>) -> Stream {
        let mut stream = Stream::open(self.port, "etcdserverpb.Watch/Watch").await;
        for prefix in prefixes {
            stream.send(&field(1, &range_of(&prefix))).await;
            assert!(!fields(&stream.next().await, 3).is_empty(), "etcd has made no watch");
        }
        stream
    }

    async fn next(events: &mut Stream) -> u64 {
        fields(&events.next().await, 11).len() as u64
    }

    async fn lock(&mut self) {
        if self.lock.0 == 0 {
            self.lock.0 = self.grant(3600).await;
        }
        let request = [field(1, b"lock"), number_field(2, self.lock.0)].concat();
        self.lock.1 = fields(&self.call("v3lockpb.Lock/Lock", &request).await, 2)[0].1.to_vec();
    }

    async fn unlock(&mut self) {
        self.call("v3lockpb.Lock/Unlock", &field(1, &self.lock.1)).await;
    }

    async fn lease(mut self, keys: Vec<String>) {
        let mut stream = Stream::open(self.port, "etcdserverpb.Lease/LeaseKeepAlive").await;
        let (queue, mut due) = tokio::sync::mpsc::channel::<(Instant, u64)>(keys.len());
        let (again, every) = (queue.clone(), LEASE_TTL / 3);
        // Like our own client, batch the renewals that are due within an eighth of the interval.
        static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
        let step = every / 8;
        let next_due = move || *EPOCH + step * (EPOCH.elapsed().div_duration_f64(step) as u32 + 8);
        tokio::spawn(async move {
            let mut next = due.recv().await;
            while let Some((at, _)) = next {
                sleep_until(at).await;
                let mut ids = Vec::new();
                while let Some((_, id)) = next.take_if(|(due, _)| *due <= at) {
                    stream.queue(&number_field(1, id));
                    ids.push(id);
                    next = due.try_recv().ok();
                }
                stream.client.flush().await.expect(BROKE);
                for id in ids {
                    stream.next().await;
                    again.try_send((at + step * 8, id)).expect("each lease is queued once");
                }
                next = next.or_else(|| due.try_recv().ok());
            }
        });
        for key in keys {
            let id = self.grant(LEASE_TTL.as_secs()).await;
            queue.try_send((next_due(), id)).expect("each lease is queued once");
            self.call(
                "etcdserverpb.KV/Put",
                &[field(1, key.as_bytes()), number_field(3, id)].concat(),
            )
            .await;
        }
    }
}
