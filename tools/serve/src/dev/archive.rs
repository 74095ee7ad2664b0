//! `quire dev --archive`: archives new topics to a folder.

use std::path::Path;
use std::sync::Arc;

use quire_archive::{DirectoryBucket, catalog};
use quire_client::{Admin, Client};
use quire_command::advice;
use quire_command::failure::Failure;
use quire_protocol::advice::Sentence;
use quire_protocol::topic_config::archive::ENABLE;
use quire_protocol::{command, is_internal_topic, sentence};
use quire_storage::disk::{Disk, OsDisk};

use super::cluster::Cluster;
use super::{DevArgs, abbreviate_home};

/// Returns the folder as an `archive.url`.
pub(super) fn create_folder(folder: &Path) -> Result<String, Failure> {
    let invalid = || Failure::usage("--archive takes a folder with a name in UTF-8");
    if folder.to_string_lossy().contains("://") {
        return Err(Failure::usage("--archive takes a folder")
            .hint(format!("for a URL, set QUIRE_ARCHIVE_URL and run '{}'", advice!("archive enable"))));
    }
    let path = std::path::absolute(folder).and_then(|path| OsDisk.create_dir_all(&path).map(|()| path));
    path.map_err(|error| Failure::folder(folder, &error))?
        .into_os_string()
        .into_string()
        .map_err(|_| invalid())
}

/// Enables the archive, unless this cluster is empty and the folder has one to restore. Returns a line for the user.
pub(super) async fn set_up(args: &DevArgs, cluster: &Cluster) -> Result<Option<Sentence>, Failure> {
    let Some(folder) = &args.archive else { return Ok(None) };
    let client = Client::connect_with(cluster.profile()).await?;
    let line = enable(&client.admin(), &create_folder(folder)?).await;
    client.close().await;
    line.map(Some)
}

async fn enable(admin: &Admin, folder: &str) -> Result<Sentence, Failure> {
    let shown = abbreviate_home(Path::new(folder));
    let status = admin.describe_archive(&[]).await?;
    // Enabling it again would take it over from the original.
    if status.is_read_only {
        return Ok(sentence!(
            "archive {shown} is only read, because the data are a copy   see: {}",
            command!("archive status")
        ));
    }
    if !status.is_enabled && admin.list_topics().await?.iter().all(|it| is_internal_topic(&it.name)) {
        let bucket = DirectoryBucket::new(Arc::new(OsDisk), folder.into());
        if !catalog::clusters(&bucket).await.map_err(|error| Failure::failed(error.to_string()))?.is_empty() {
            return Ok(sentence!(
                "archive {shown} holds another cluster, so it is not enabled   to restore: {}",
                command!("archive restore {}", folder)
            ));
        }
    }
    admin.enable_archive().await?;
    if !admin.topic_defaults().await?.overrides.contains_key(ENABLE) {
        admin.change_topic_defaults([(ENABLE.to_owned(), "true".to_owned())], []).await?;
    }
    Ok(sentence!("archive {shown}   see: {}", command!("archive status")))
}
