"""The settings and the command of a Pulsar broker, with its bookie and its metadata in the same process."""

from pathlib import Path

PORT = 6650
WEB_PORT = 8080
# This path responds once the namespace for Milvus' topics exists, which is the last step of startup.
READY_PATH = "/admin/v2/namespaces/public/default"

# The values from Milvus' Helm chart. Without retention, Pulsar deletes messages that no subscription needs.
RETENTION = {
    "defaultRetentionTimeInMinutes": "10080",
    "defaultRetentionSizeInMB": "-1",
    "ttlDurationDefaultInSeconds": "259200",
    "subscriptionExpirationTimeMinutes": "3",
    "backlogQuotaDefaultLimitGB": "8",
}
ONE_SMALL_MACHINE = {
    "clusterName": "standalone",
    "managedLedgerDefaultEnsembleSize": "1",
    "managedLedgerDefaultWriteQuorum": "1",
    "managedLedgerDefaultAckQuorum": "1",
    "loadBalancerEnabled": "false",
    "loadManagerClassName": "org.apache.pulsar.broker.loadbalance.NoopLoadManager",
    "systemTopicEnabled": "false",
    "topicLevelPoliciesEnabled": "false",
    "allowLoopback": "true",
    "journalSyncData": "false",
    "diskUsageThreshold": "0.999",
    "diskUsageWarnThreshold": "0.999",
}
# Netty and BookKeeper use these internals of Java.
OPENED_PACKAGES = ("java.io", "java.nio", "java.util.zip", "sun.net", "jdk.internal.misc", "jdk.internal.platform")
JAVA = (
    "java",
    "-Xmx768m",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-Djava.net.preferIPv4Stack=true",
    "--add-opens=java.management/sun.management=ALL-UNNAMED",
    *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED_PACKAGES),
)


def configure(home: Path, libraries: Path, host: str) -> list[str]:
    """Writes the settings of a broker at the address `host` into `home`. Returns the command to run there."""
    addresses = {
        "bindAddress": host,
        "advertisedAddress": host,
        "brokerServicePort": str(PORT),
        "webServicePort": str(WEB_PORT),
    }
    settings = addresses | RETENTION | ONE_SMALL_MACHINE
    home.mkdir(parents=True, exist_ok=True)
    file = home / "standalone.conf"
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    starter = ["-cp", str(libraries / "*"), "org.apache.pulsar.PulsarStandaloneStarter"]
    return [*JAVA, *starter, "--config", str(file), "--no-functions-worker", "--no-stream-storage"]
