//! Helpers that create certificates with `openssl` and start sidecars that serve TLS with them.

use super::{Server, with_timeout};
use crate::coordination::shell;
use paxos_ssh::internal::etcd::client::{Client, TlsFiles};
use paxos_ssh::internal::etcd::status::Status;
use support::{Cluster, run};

/// Shell functions. `sign NAME CA [FLAGS]` creates NAME.pem and NAME.key. Without flags, OpenSSL
/// 3.1 and older create an X.509 version 1 certificate. `revoke` wraps `openssl ca`.
const TOOLS: &str = r#"
    set -e
    new='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    root() { openssl req -x509 $new -days 2 -subj "/CN=$1" -keyout "$1.key" -out "$1.pem" \
        -addext subjectAltName=IP:127.0.0.1; }
    sign() { name=$1 ca=$2; shift 2
        openssl req $new -subj "/O=tests/CN=$name" -keyout "$name.key" |
        openssl x509 -req -CA "$ca.pem" -CAkey "$ca.key" -out "$name.pem" "$@"; }
    revoke() { openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key "$@"; }
    echo subjectAltName=IP:127.0.0.1 >v3
    printf '[ca]\ndefault_ca=d\n[d]\ndatabase=index\ndefault_md=sha256\n' >ca.cnf
    echo default_crl_days=1 >>ca.cnf; touch index
"#;

pub fn openssl(cluster: &Cluster, script: &str) {
    run(&mut shell(cluster, &format!("{TOOLS}{script}")), b"").expect(0);
}

/// Creates a CA, a certificate called `server`, and a client certificate for each of `names`.
pub fn make(cluster: &Cluster, names: &str) {
    openssl(cluster, &format!("root ca; for n in server {names}; do sign $n ca -extfile v3; done"));
}

/// Expands pairs such as `cert=server.pem` to `--etcd-cert=CLUSTER_DIRECTORY/server.pem`.
pub fn flags(cluster: &Cluster, files: &str) -> Vec<String> {
    let pairs = files.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(flag, file)| format!("--etcd-{flag}={}", cluster.path(file).display())).collect()
}

pub fn sidecar(cluster: &Cluster, files: &str, others: &[&str]) -> Server {
    let files = flags(cluster, &format!("cert=server.pem key=server.key {files}"));
    let all: Vec<&str> = files.iter().map(String::as_str).chain(others.iter().copied()).collect();
    Server::sidecar_with(cluster, &all)
}

/// Connects with the client certificate `name`, or without a certificate if `name` is empty.
pub async fn connect(cluster: &Cluster, address: &str, name: &str) -> Result<Client, Status> {
    let file = |end: &str| cluster.path(&format!("{name}.{end}"));
    let identity = (!name.is_empty()).then(|| (file("pem"), file("key")));
    let files = TlsFiles { authorities: Some(cluster.path("ca.pem")), identity };
    with_timeout(Client::connect(address, &files)).await
}
