//! The released bytes. Lines are only ever added.

pub const SEGMENT_ENTRIES: &[(&str, &str)] = &[
    ("alloc_segment", "01140002040601760801"),
    (
        "save_segment",
        "0114010204060176080a0c010000070108011401090114010a0114010b01140101150167162e011801150167162e016d",
    ),
    (
        "save_segment",
        "0114010204060176080a0c000100070108011401090114010a0114010b01140101150167162e011801150167162e016d",
    ),
    ("save_checkpoints", "0114020201017601150167162e"),
    ("drop_vchannel", "0114030176"),
    ("set_segment_state", "011404010204"),
    ("sweep_partition", "0114050204"),
    ("sweep_vchannel", "0114060176"),
];

pub const TASK_ENTRIES: &[(&str, &str)] = &[
    ("give_work", "01150002040604"),
    ("finish_work", "0115010204001618016d010d"),
    ("fail_work", "01150202040172"),
    ("start_index", "0115030204"),
    ("order_compactions", "011504010406080176010a0c0e"),
    ("begin_compaction", "01150502010406080176010a0c0e"),
    ("give_up_work", "0115060204"),
];

pub const TASK_OUTPUTS: &[(&str, &str)] = &[
    ("output", "01001618016d010d"),
    ("output", "010101016601020608"),
    ("output", "01020101"),
    ("output", "01030102011618016d010d"),
    ("output", "010401020102"),
];

pub const IMPORT_ENTRIES: &[(&str, &str)] = &[
    ("import_forget", "01170002"),
    ("import_submit", "01170102010401030101016601016b01760105"),
    ("import_give", "01170202040608"),
    ("import_scan", "0117030204060104"),
    ("import_advance", "01170402040608"),
    ("import_write", "01170502040601080a016d010601"),
    ("import_release", "0117060204"),
    ("import_complete", "01170702"),
    ("import_fail", "011708020172"),
    ("import_drop", "01170902"),
];

pub const GARBAGE_ENTRIES: &[(&str, &str)] = &[
    ("resume_garbage_collection", "011800020174"),
    ("pause_garbage_collection", "01180102017403"),
    ("request_garbage_run", "01180201"),
    ("hold_garbage_collection", "0118030172"),
    ("release_garbage_collection", "011804"),
    ("begin_garbage_run", "0118050102"),
    ("step_garbage_run", "011806020b0c0d0e0f0101650101780104"),
    ("end_garbage_run", "011807020b0c0d0e0f010165010178"),
    ("discard_records", "011808010201040605"),
    ("forget_records", "0118090102010406010176"),
];

pub const REPLIES: &[(&str, &str)] = &[
    ("segment", "011700"),
    ("segment", "011701"),
    ("segment", "011702"),
    ("task", "01180002"),
    ("task", "011801"),
    ("task", "011802"),
    ("task", "01180301"),
    ("task", "0118040102"),
    ("task", "011805020104"),
    ("task", "011806"),
    ("task", "011807"),
    ("import", "011a00"),
    ("import", "011a0102"),
    ("import", "011a0202"),
    ("import", "011a03"),
    ("import", "011a04"),
    ("import", "011a05"),
    ("garbage", "011b00"),
    ("garbage", "011b0102"),
    ("garbage", "011b020102"),
    ("garbage", "011b03"),
    ("garbage", "011b04"),
    ("garbage", "011b05"),
    ("garbage", "011b060102"),
    ("serving", "01190001"),
];

pub const KEYS: &[(&str, &str)] = &[
    ("serving", "918000000000000001"),
    ("resource group", "9276"),
    ("balance", "93"),
    ("segment", "d08000000000000001"),
    ("segment's files", "d18000000000000001"),
    ("collection's segment", "d2800000000000000180000000000000028000000000000003"),
    ("vchannel's segment", "d30176018000000000000002"),
    ("checkpoint", "d476"),
    ("segment totals", "d580000000000000018000000000000002"),
    ("segment sweep", "d680000000000000018000000000000002"),
    ("truncation", "d776"),
    ("work", "d88000000000000001"),
    ("work queue", "d9018000000000000002"),
    ("segment's work", "da8000000000000001028000000000000003"),
    ("segment's index", "db80000000000000018000000000000002"),
    ("index start", "dc80000000000000018000000000000002"),
    ("index totals", "dd80000000000000018000000000000002"),
    ("flushed totals", "de8000000000000001"),
    ("vchannel's compaction", "df0176018000000000000002"),
    ("compaction", "e08000000000000001"),
    ("import job", "e88000000000000001"),
    ("import input", "e98000000000000001"),
    ("import task", "ea80000000000000018000000000000002"),
    ("open import", "eb8000000000000001"),
    ("garbage", "f0"),
    ("garbage run", "f18000000000000001"),
    ("garbage pause", "f2800000000000000176"),
    ("discarded segment", "f38000000000000001"),
    ("collection's discarded segment", "f4800000000000000180000000000000028000000000000003"),
    ("discarded index", "f580000000000000018000000000000002"),
];
