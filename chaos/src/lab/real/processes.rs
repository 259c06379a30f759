//! The backend that starts the experiment's nodes as processes on this machine, with fault
//! injection enabled on their links.

use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_client::Client;

use super::site::Site;
use super::timeline::steps;
use super::{Trial, left, text, until_interrupted};
use crate::lab::experiment::Place;
use crate::lab::outcome::Run;
use crate::processes::cluster::{Cluster, Setting};
use crate::processes::plan::{Node, Shape};

impl Trial<'_> {
    /// Runs the trial on local processes, which stop when the trial ends. `program` is the path of
    /// `kv-node`.
    pub(in crate::lab) fn on_processes(&self, program: Option<PathBuf>) -> Result<Run, String> {
        left::end_all()?;
        let steps = steps(&self.experiment.faults)?;
        let folder = left::folder()?;
        until_interrupted(async {
            self.say("starting the nodes");
            let cluster = start(&self.experiment.place, folder.path(), program).await?;
            self.run_on(cluster, steps).await
        })
    }
}

async fn start(place: &Place, folder: &Path, program: Option<PathBuf>) -> Result<Cluster, String> {
    let shape = Shape {
        zones: u8::try_from(place.zones.len()).map_err(text)?,
        nodes_per_zone: u8::try_from(place.nodes).map_err(text)?,
    };
    let cluster = Cluster::create(&Setting {
        shape,
        program,
        folder: folder.to_owned(),
        core_threads: 1,
        first_subnet: std::process::id().to_le_bytes()[0],
    })?;
    let mut cluster = cluster.allow_faults();
    cluster.start_all().await?;
    Ok(cluster)
}

impl Site for Cluster {
    fn zones(&self) -> Vec<String> {
        self.plan.zones()
    }

    fn nodes(&self) -> Vec<String> {
        let nodes = self.plan.nodes().into_iter();
        nodes.map(|node| node.name).collect()
    }

    async fn client(&self, zone: &str, timeout: Duration) -> Result<Client, String> {
        Self::client(self, zone, timeout).await.map_err(text)
    }

    fn cut(
        &mut self,
        links: &[(usize, usize)],
        _begins: bool,
    ) -> Result<Vec<(usize, usize)>, String> {
        Ok(links.to_vec())
    }

    fn kill(&mut self, nodes: &[String]) -> Result<(), String> {
        nodes.iter().try_for_each(|node| Self::kill(self, node))
    }

    async fn start(&mut self, nodes: &[String], empty: bool) -> Result<(), String> {
        let mut again: Vec<Node> = self.plan.nodes();
        again.retain(|node| nodes.contains(&node.name));
        for node in again.iter().filter(|_| empty) {
            let data = self.data(&node.name);
            std::fs::remove_dir_all(&data).map_err(text)?;
            std::fs::create_dir_all(&data).map_err(text)?;
        }
        self.start_several(&again).await
    }

    fn pause(&mut self, nodes: &[String], still: bool) -> Result<(), String> {
        let mut nodes = nodes.iter();
        nodes.try_for_each(|node| Self::pause(self, node, still))
    }

    fn ended(&mut self) -> Result<Vec<String>, String> {
        Ok(Self::ended(self))
    }

    fn log(&self, node: &str) -> String {
        std::fs::read_to_string(Self::log(self, node)).unwrap_or_default()
    }
}
