//! Opens the socket and the port of etcd's API, as the settings say.

use super::gate::{Guard, Proof};
use super::server::{Door, serve};
use super::tcp_port::TcpPort;
use super::tls::TlsListener;
use super::token::Token;
use super::users::Users;
use super::{Etcd, member};
use crate::api::socket::Socket;
use crate::sidecar::etcd_settings::{Login, Port};
use crate::sidecar::settings::SidecarSettings;
use crate::sidecar::{bind, token};
use crate::wire::error::Failure;
use std::sync::Arc;
use tokio::task::JoinSet;
use tracing::info;

/// Adds the tasks that serve them. Returns the token of the port, if it has one.
pub(in crate::sidecar) async fn open(
    mut etcd: Etcd,
    settings: &SidecarSettings,
    serving: &mut JoinSet<()>,
) -> Result<Option<Token>, Failure> {
    let (port, import) = (settings.etcd_port.clone(), settings.etcd_import.clone());
    etcd.advertised_id = port.as_ref().and_then(|it| it.advertised.as_deref()).map(member::id_of);
    let awaits_import = import.is_some();
    etcd.awaits_import = Arc::new(awaits_import.into());
    let etcd = Arc::new(etcd);
    let mut listener = None;
    if let Some(port) = &port {
        listener = Some(TcpPort::open(port.address, awaits_import).await?);
    }
    if let Some(import) = import {
        etcd.metrics.awaits_import.set(1);
        serving.spawn(Arc::clone(&etcd).await_import(import, listener.clone()));
    }
    let door = |url: String, members, guard, connections_max: usize| {
        info!(
            url,
            connections_max,
            "etcd's API {} served",
            if awaits_import { "will be" } else { "is" }
        );
        Door::new(Arc::clone(&etcd), url, members, guard, connections_max)
    };
    if let Some(path) = settings.etcd_socket.clone() {
        let socket = bind(&path, |path| Socket::bind(path, settings.access))?;
        let path = std::path::absolute(&path).unwrap_or(path);
        let door =
            door(format!("unix://{}", path.display()), Vec::new(), None, settings.connections_max);
        serving.spawn(serve(socket, door));
    }
    serving.spawn(Arc::clone(&etcd).follow_quorum());
    let Some((Port { tls, login, members, .. }, listener)) = port.zip(listener) else {
        return Ok(None);
    };
    let mut kept = None;
    let proof = match login {
        Login::None => None,
        Login::Token(file) => {
            token::read(&file).await?;
            Some(Proof::Token(kept.insert(Token::new(file)).clone()))
        }
        Login::Users(file) => {
            let (users, following) = Users::open(file, Arc::clone(&etcd)).await?;
            serving.spawn(following);
            Some(Proof::Users(users))
        }
    };
    let (address, guard) = (listener.address, proof.map(Guard::new));
    let possible = super::tcp_port::connections_possible().max(settings.connections_max);
    let connections_max = settings.port_connections_max.unwrap_or(possible);
    if let Some(files) = tls {
        let listener = TlsListener::start(listener, super::tls_files::open(files, &etcd.metrics)?);
        let door = door(format!("https://{address}"), members, guard, connections_max);
        serving.spawn(serve(listener, door));
    } else {
        let door = door(format!("http://{address}"), members, guard, connections_max);
        serving.spawn(serve(listener, door));
    }
    Ok(kept)
}
