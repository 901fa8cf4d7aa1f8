//! Milvus keys that its nodes honor but Roost does not, although they govern work that Roost takes over: coordinator
//! work, or the proxy's role for clients that connect to Roost directly. Changing one of them causes a warning.

use super::KeySpec;

const EXPLICIT_KEY_ONLY: &str = "Roost clusters only by a scalar field that the schema declares as the clustering key";
const GRPC_LIMITS: &str = "proxies obey it, but Roost's port has fixed limits for messages";
const NO_PROVIDER_CHECK: &str = "proxies obey it, but Roost's port creates a collection without asking its provider";
const AUTO_TOPK: &str = r#"{"nlist": 128, "index_type": "IVF_SQ8", "metric_type": "COSINE"}"#;

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::unused(
        "autoIndex.params.deduplicate.enable",
        "false",
        "proxies obey it, but Roost's port always allows that index",
    ),
    KeySpec::unused(
        "autoIndex.params.largeTopK.build",
        AUTO_TOPK,
        "proxies use it, but Roost's port takes autoIndex.params.build",
    ),
    KeySpec::unused("common.enableVectorClusteringKey", "false", EXPLICIT_KEY_ONLY),
    KeySpec::unused(
        "common.security.managementMetricsOnly",
        "false",
        "nodes obey it, but Roost's HTTP port keeps its management routes, which check their callers",
    ),
    KeySpec::unused("common.ttMsgEnabled", "true", "streaming nodes write the time ticks"),
    KeySpec::unused("common.usePartitionKeyAsClusteringKey", "false", EXPLICIT_KEY_ONLY),
    KeySpec::unused("common.useVectorAsClusteringKey", "false", EXPLICIT_KEY_ONLY),
    KeySpec::unused("function.textEmbedding.providers.azure_openai.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.bedrock.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.cohere.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.dashscope.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.gemini.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.huggingface.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.openai.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.siliconflow.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.tei.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.vertexai.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused("function.textEmbedding.providers.voyageai.enable", "true", NO_PROVIDER_CHECK),
    KeySpec::unused(
        "proxy.accessLog.enable",
        "false",
        "proxies log only the calls that reach them; Roost's audit log has its own changes",
    ),
    KeySpec::unused("proxy.grpc.serverMaxRecvSize", "67108864", GRPC_LIMITS).or(&["grpc.serverMaxRecvSize"]),
    KeySpec::unused("proxy.grpc.serverMaxSendSize", "268435456", GRPC_LIMITS).or(&["grpc.serverMaxSendSize"]),
    KeySpec::unused(
        "proxy.maxIndexParamsSize",
        "102400",
        "proxies check it, but Roost's port has fixed limits for parameters",
    ),
    KeySpec::unused(
        "proxy.resolveAliasForPrivilege",
        "true",
        "proxies obey it, but Roost's port always takes an alias for its collection",
    ),
    KeySpec::unused(
        "proxy.soPath",
        "",
        "proxies run the plug-in, but not for the logins and the calls that Roost's port answers",
    ),
];
