//! Creates X.509 certificates with `openssl`, starts sidecars that serve TLS with them, and
//! connects to those sidecars. All files are in the cluster's directory.

use super::{Server, with_timeout};
use crate::coordination::sh;
use paxos_ssh_server::etcd::client::{Client, TlsFiles};
use paxos_ssh_server::etcd::status::Status;
use support::Cluster;

/// The start of every script that [`openssl`] runs. It defines these shell functions:
///
/// - `self_sign NAME` creates the self-signed CA certificate NAME.pem and its key NAME.key.
/// - `sign NAME CA [FLAGS]` creates NAME.pem and NAME.key, signed by CA. Without flags, OpenSSL 3.1
///   and older create an X.509 version 1 certificate. `-extfile v3` makes it version 3.
/// - `openssl_ca FLAGS` runs `openssl ca` for the CA named `ca`, to revoke a certificate (`-revoke
///   FILE`) or to generate a certificate revocation list (`-gencrl`).
const SHELL_FUNCTIONS: &str = r#"
    set -e
    new='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    self_sign() { openssl req -x509 $new -days 2 -subj "/CN=$1" -keyout "$1.key" -out "$1.pem" \
        -addext subjectAltName=IP:127.0.0.1; }
    sign() { name=$1 ca=$2; shift 2
        openssl req $new -subj "/O=tests/CN=$name" -keyout "$name.key" |
        openssl x509 -req -CA "$ca.pem" -CAkey "$ca.key" -out "$name.pem" "$@"; }
    openssl_ca() { openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key "$@"; }
    echo subjectAltName=IP:127.0.0.1 >v3
    printf '[ca]\ndefault_ca=d\n[d]\ndatabase=index\ndefault_md=sha256\n' >ca.cnf
    echo default_crl_days=1 >>ca.cnf; touch index
"#;

/// Runs a shell script that can call the [`SHELL_FUNCTIONS`].
pub fn openssl(cluster: &Cluster, script: &str) {
    sh(cluster, &format!("{SHELL_FUNCTIONS}{script}")).expect(0);
}

/// Creates the CA `ca`, the certificate `server`, and a client certificate for each of the
/// space-separated `names`.
pub fn make(cluster: &Cluster, names: &str) {
    let script = format!("self_sign ca; for n in server {names}; do sign $n ca -extfile v3; done");
    openssl(cluster, &script);
}

/// Expands pairs such as `cert=server.pem` to `--etcd-cert=CLUSTER_DIRECTORY/server.pem`.
pub fn file_flags(cluster: &Cluster, files: &str) -> Vec<String> {
    let pairs = files.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(flag, file)| format!("--etcd-{flag}={}", cluster.path(file).display())).collect()
}

/// Starts a sidecar that serves TLS with the certificate `server`. `files` lists further files in
/// the format of [`file_flags`].
pub fn start_sidecar(cluster: &Cluster, files: &str, other_flags: &[&str]) -> Server {
    let files = file_flags(cluster, &format!("cert=server.pem key=server.key {files}"));
    let all: Vec<&str> =
        files.iter().map(String::as_str).chain(other_flags.iter().copied()).collect();
    Server::sidecar_with(cluster, &all)
}

/// Connects with the client certificate `name`, or without a certificate if `name` is empty.
pub async fn connect(cluster: &Cluster, address: &str, name: &str) -> Result<Client, Status> {
    let file = |extension: &str| cluster.path(&format!("{name}.{extension}"));
    let identity = (!name.is_empty()).then(|| (file("pem"), file("key")));
    let files = TlsFiles { authorities: Some(cluster.path("ca.pem")), identity };
    with_timeout(Client::connect(address, &files)).await
}
