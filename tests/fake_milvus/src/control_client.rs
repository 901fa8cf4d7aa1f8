//! The subcommands that call a running simulation. They print one tab-separated line per node or epoch.

use std::io::{self, Write};

use roost_state_machine::limits;
use roost_state_machine::pb::sim::sim_client::SimClient;
use roost_state_machine::pb::sim::{self, NodesRequest, SwitchRequest, WalsRequest};
use tonic::transport::{Channel, Endpoint};

use super::args::{Command, ControlArgs};

/// Sends the command to the control API and prints the response.
pub async fn execute(command: Command) -> io::Result<()> {
    let mut out = io::stdout();
    match command {
        // `main` handles this command.
        Command::Run(_) => Ok(()),
        Command::Nodes { control } => {
            let reply = connect(&control).await?.nodes(NodesRequest {}).await.map_err(io::Error::other)?;
            writeln!(out, "number\tserver id\taddress\tpower\tpchannels\trole\tversion")?;
            reply.into_inner().nodes.into_iter().try_for_each(|node| writeln!(out, "{}", format_node(&node)))
        }
        Command::Wals { control, pchannel } => {
            let request = WalsRequest { pchannel, after_broadcast: u64::MAX };
            let reply = connect(&control).await?.wals(request).await.map_err(io::Error::other)?.into_inner();
            writeln!(out, "pchannel\tterm\tserver id\tfirst offset\taccepted")?;
            for sim::Wal { pchannel, epochs, .. } in reply.wals {
                for sim::Epoch { term, server_id, first_offset, accepted } in epochs {
                    writeln!(out, "{pchannel}\t{term}\t{server_id}\t{first_offset}\t{accepted}")?;
                }
            }
            if reply.violations.is_empty() { Ok(()) } else { Err(io::Error::other(reply.violations.join("\n"))) }
        }
        Command::Switch { control, number, power, milvus_version, knobs, reports } => {
            let power = power.map_or(sim::Power::Unspecified, sim::Power::from).into();
            let knobs = Some(knobs.into());
            let metrics = Some(reports.into());
            let milvus_version = milvus_version.unwrap_or_default();
            let request = SwitchRequest { number, power, knobs, metrics, milvus_version };
            connect(&control).await?.switch(request).await.map(drop).map_err(io::Error::other)
        }
    }
}

fn format_node(node: &sim::Node) -> String {
    let names: Vec<String> = node.channels.iter().map(|info| format!("{}@{}", info.name, info.term)).collect();
    let power = node.power().as_str_name().trim_start_matches("POWER_").to_lowercase();
    let sim::Node { number, server_id, address, role, milvus_version, .. } = node;
    format!("{number}\t{server_id}\t{address}\t{power}\t{}\t{role}\t{milvus_version}", names.join(" "))
}

async fn connect(args: &ControlArgs) -> io::Result<SimClient<Channel>> {
    let endpoint = Endpoint::from_shared(format!("http://{}", args.control)).map_err(io::Error::other)?;
    let channel = endpoint.connect_timeout(crate::limits::CALL_TIMEOUT).connect().await;
    let channel = channel.map_err(|error| io::Error::other(format!("no simulation at {}: {error}", args.control)))?;
    Ok(SimClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX))
}
