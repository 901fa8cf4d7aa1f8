//! The troubles in which a node may lose its disk or its membership. Each lasts until all nodes vote again.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::journal::files;
use crate::plan::{Kind, Trouble};
use crate::site::ctl::items;
use crate::site::members::join_goal;
use crate::site::node::copy_dir;
use crate::site::{Impairment, Site};

/// A node reads all its records within this time after its start, and so finds damage.
const SCRUB_TIME: Duration = Duration::from_secs(10);
/// A read that fails for longer counts as a damaged disk.
const UNREADABLE_MAX: Duration = Duration::from_secs(2);

pub async fn run(site: &Site, trouble: &Trouble, end_of_run: Instant) -> Result<()> {
    let Ok(_disks) = timeout_at(end_of_run, site.disks.lock()).await else { return Ok(()) };
    let victim = trouble.hits[0];
    // Before the cluster is founded, there is nothing to lose.
    site.wait_until_level(&site.numbers()).await;
    let end = super::end_of(trouble, end_of_run);
    let _open = site.history.trouble(trouble.clone());
    match trouble.kind {
        Kind::BadSectors => {
            let spoiled_reads = rand::random_range(1..=2);
            let _impairment =
                site.impair(move |faults| faults.node(victim).control.spoiled_reads = spoiled_reads).await?;
            sleep_until(end).await;
        }
        Kind::UnreadableMark => restart_unreadable(site, trouble.hits.clone(), end).await?,
        Kind::RollBack => roll_back(site, victim, end).await?,
        Kind::RemoveMember => remove_and_add(site, victim, end).await?,
        kind => {
            let _service = service(site, victim).await?;
            if kind == Kind::Wipe {
                site.node(victim).wipe()?
            } else {
                damage_file(&site.node(victim).data_dir())?
            }
            sleep_until(end).await;
        }
    }
    sleep(SCRUB_TIME).await;
    site.wait_until_level(&site.numbers()).await;
    Ok(())
}

async fn service(site: &Site, node: u8) -> Result<Impairment<'_>> {
    site.impair(move |faults| faults.node(node).is_serviced = true).await
}

async fn restart_unreadable(site: &Site, nodes: Vec<u8>, end: Instant) -> Result<()> {
    nodes.iter().try_for_each(|number| site.node(*number).kill())?;
    let _impairment = site
        .impair(move |faults| {
            for number in &nodes {
                faults.node(*number).control.mark_is_unreadable = true;
            }
        })
        .await?;
    sleep_until(end.min(Instant::now() + UNREADABLE_MAX)).await;
    Ok(())
}

fn damage_file(data: &Path) -> Result<()> {
    let mut files = files(data)?;
    files.sort();
    let Some(file) = files.choose(&mut rand::rng()) else { return Ok(()) };
    let mut content = fs::read(file)?;
    let place = rand::random_range(0..=content.len());
    match rand::random_range(0..4) {
        0 => return Ok(fs::remove_file(file)?),
        1 => content.clear(),
        2 => content.truncate(place),
        _ => content.get_mut(place).map_or((), |byte| *byte ^= 0x10),
    }
    Ok(fs::write(file, content)?)
}

async fn roll_back(site: &Site, victim: u8, end: Instant) -> Result<()> {
    let data = site.node(victim).data_dir();
    let copy = site.home.join(format!("volume-{}", site.history.next_id()));
    let stop = service(site, victim).await?;
    copy_dir(&data, &copy)?;
    drop(stop);
    sleep_until(end).await;
    let _service = service(site, victim).await?;
    // Together with a node that is behind, it could elect a leader without acknowledged writes, in any Raft.
    site.wait_until_level(&Vec::from_iter(site.numbers().into_iter().filter(|other| *other != victim))).await;
    site.node(victim).wipe()?;
    copy_dir(&copy, &data)
}

async fn remove_and_add(site: &Site, victim: u8, end: Instant) -> Result<()> {
    let peer = &site.address(victim).peer;
    let others = site.numbers().into_iter().filter(|other| *other != victim);
    let roostctl = site.roostctl_at(others.map(|other| site.address(other).internal.clone()).collect());
    let remove = async || {
        let list = roostctl.run("member list").await?;
        let Some(member) = items(&list["members"]).iter().find(|member| member["address"]["peer"] == *peer) else {
            return Ok(());
        };
        roostctl.run(&format!("member remove {}", member["id"])).await.map(drop)
    };
    site.history.insist(join_goal("a member is removed"), remove).await;
    sleep_until(end).await;
    site.node(victim).wipe()?;
    let add = async || {
        let added = roostctl.run(&format!("member add {peer}")).await;
        ensure!(added.is_ok() || site.status(victim).await.is_ok(), "{added:?}");
        Ok(())
    };
    site.history.insist(join_goal("a member is added"), add).await;
    Ok(())
}
