//! The connection that all keyspaces of a client share. A forked process reconnects on its first
//! call.

use std::sync::Mutex;

use meridian_client::Client;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

use crate::errors::CallError;
use crate::options::ConnectionSettings;
use crate::pending_call::{locked, wait_for};
use crate::runtime::ProcessLocal;

pub(crate) struct Connection {
    /// The settings for reconnecting. They include the zone that the first connection selected, so
    /// that all processes of a program write to the same zone.
    pub(crate) settings: ConnectionSettings,
    /// The connection state. This mutex is locked only while the GIL is held.
    state: Mutex<ClientConnectionState>,
}

enum ClientConnectionState {
    Unconnected,
    Open(ProcessLocal<Client>),
    Closed,
}

impl Connection {
    pub(crate) async fn open(mut settings: ConnectionSettings) -> Result<Self, CallError> {
        let client = settings.clone().builder().connect().await?;
        settings.zone = Some(client.zone());
        Ok(Self {
            settings,
            state: Mutex::new(ClientConnectionState::Open(ProcessLocal::new(client))),
        })
    }

    pub(crate) const fn lazy(settings: ConnectionSettings) -> Self {
        Self {
            settings,
            state: Mutex::new(ClientConnectionState::Unconnected),
        }
    }

    pub(crate) fn client(&self, py: Python<'_>) -> PyResult<Client> {
        if let Some(client) = self.local_client()? {
            return Ok(client);
        }
        let connected = wait_for(py, self.settings.clone().builder().connect())?;
        let client = connected.map_err(|error| CallError::from(error).into_exception(py))?;
        // Another thread may have connected, or closed the connection, in the meantime.
        if let Some(client) = self.local_client()? {
            return Ok(client);
        }
        *locked(&self.state) = ClientConnectionState::Open(ProcessLocal::new(client.clone()));
        Ok(client)
    }

    pub(crate) fn local_client(&self) -> PyResult<Option<Client>> {
        match &*locked(&self.state) {
            ClientConnectionState::Unconnected => Ok(None),
            ClientConnectionState::Open(client) => Ok(client.local().cloned()),
            ClientConnectionState::Closed => Err(PyRuntimeError::new_err("the client is closed")),
        }
    }

    pub(crate) fn close(&self) {
        let previous = std::mem::replace(&mut *locked(&self.state), ClientConnectionState::Closed);
        drop(previous);
    }
}
