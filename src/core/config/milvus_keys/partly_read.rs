//! The keys that Milvus' nodes obey, and that in Milvus also govern work which Roost does here: that of a coordinator,
//! or a proxy's part of the calls that Roost's port answers. Roost does not follow them, so a change gets a warning.

use super::Key;

const DECLARED_KEY: &str = "Roost clusters only by a scalar field that the schema declares as the clustering key";
const MESSAGES: &str = "proxies obey it, but Roost's port has fixed limits for messages";
const PROVIDERS: &str = "proxies obey it, but Roost's port creates a collection without asking its provider";
const AUTO_TOPK: &str = r#"{"nlist": 128, "index_type": "IVF_SQ8", "metric_type": "COSINE"}"#;

pub(super) const KEYS: &[Key] = &[
    Key::unused(
        "autoIndex.params.deduplicate.enable",
        "false",
        "proxies obey it, but Roost's port always allows that index",
    ),
    Key::unused(
        "autoIndex.params.largeTopK.build",
        AUTO_TOPK,
        "proxies use it, but Roost's port takes autoIndex.params.build",
    ),
    Key::unused("common.enableVectorClusteringKey", "false", DECLARED_KEY),
    Key::unused("common.ttMsgEnabled", "true", "streaming nodes write the time ticks"),
    Key::unused("common.usePartitionKeyAsClusteringKey", "false", DECLARED_KEY),
    Key::unused("common.useVectorAsClusteringKey", "false", DECLARED_KEY),
    Key::unused("function.textEmbedding.providers.azure_openai.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.bedrock.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.cohere.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.dashscope.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.gemini.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.huggingface.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.openai.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.siliconflow.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.tei.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.vertexai.enable", "true", PROVIDERS),
    Key::unused("function.textEmbedding.providers.voyageai.enable", "true", PROVIDERS),
    Key::unused(
        "proxy.accessLog.enable",
        "false",
        "proxies log only the calls that reach them; Roost's audit log has its own changes",
    ),
    Key::unused("proxy.grpc.serverMaxRecvSize", "67108864", MESSAGES).or(&["grpc.serverMaxRecvSize"]),
    Key::unused("proxy.grpc.serverMaxSendSize", "268435456", MESSAGES).or(&["grpc.serverMaxSendSize"]),
    Key::unused(
        "proxy.maxIndexParamsSize",
        "102400",
        "proxies check it, but Roost's port has fixed limits for parameters",
    ),
    Key::unused(
        "proxy.resolveAliasForPrivilege",
        "true",
        "proxies obey it, but Roost's port always takes an alias for its collection",
    ),
    Key::unused(
        "proxy.soPath",
        "",
        "proxies run the plug-in, but not for the logins and the calls that Roost's port answers",
    ),
];
