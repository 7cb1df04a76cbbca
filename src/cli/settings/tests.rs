//! Layers of settings, and what is refused.

use std::time::Duration;

use shoal_actors::settings::RuntimeKind;

use super::*;

fn load(text: &str, environment: &[(&str, &str)], flags: &[(&'static str, &str)]) -> Result<Settings, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("shoal.toml");
    std::fs::write(&file, text).unwrap();
    let sources = Sources {
        file: Some(file),
        environment: environment.iter().map(|(a, b)| ((*a).into(), (*b).into())).collect(),
        flags: flags.iter().map(|(a, b)| ((*a).into(), (*b).into())).collect(),
    };
    Settings::load(&sources).map_err(|error| error.to_string().replace(dir.path().to_str().unwrap(), ""))
}

#[test]
fn the_defaults_set_every_setting_once() {
    let keys: Vec<String> =
        file::read(&defaults::uncommented(defaults::TEXT)).unwrap().into_iter().map(|entry| entry.key).collect();
    let mut known: Vec<&str> = table::all().map(|setting| setting.key).collect();
    known.sort_unstable();
    let mut sorted = keys.clone();
    sorted.sort();
    assert_eq!(sorted, known);
}

#[test]
fn a_later_layer_wins() {
    let text = "name = \"file\"\nruntime = \"hollow\"\nlisten = \":7000\"\n[store]\nhistory = \"10m\"\n";
    let settings = load(text, &[("SHOAL_NAME", "env"), ("SHOAL_LISTEN", "7001")], &[("name", "flag")]).unwrap();
    assert_eq!(settings.node.name, "flag");
    assert_eq!(settings.node.listen.to_string(), "0.0.0.0:7001");
    assert_eq!(settings.node.runtime, RuntimeKind::Hollow);
    assert_eq!(settings.node.store.history, Duration::from_mins(10));
    assert_eq!(settings.node.run, Path::new("/run/shoal"));
}

#[test]
fn drop_ins_come_after_the_file_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let main = dir.path().join("node.toml");
    std::fs::create_dir(dir.path().join("node.d")).unwrap();
    std::fs::write(&main, "name = \"a\"\ndata = \"/x\"").unwrap();
    std::fs::write(dir.path().join("node.d/20.toml"), "name = \"c\"").unwrap();
    std::fs::write(dir.path().join("node.d/10.toml"), "name = \"b\"").unwrap();
    std::fs::write(dir.path().join("node.d/notes.txt"), "not toml").unwrap();
    let settings = Settings::load(&Sources { file: Some(main), ..Sources::default() }).unwrap();
    assert_eq!((settings.node.name.as_str(), settings.node.run.as_path()), ("c", Path::new("/x/run")));
}

#[test]
fn what_is_wrong_is_named_with_its_place() {
    let check = |text: &str, environment: &[(&str, &str)], flags: &[(&'static str, &str)], expect: &str| {
        let error = load(text, environment, flags).unwrap_err();
        assert_eq!(error, expect);
    };
    check(
        "\nnetwork.pod_cdir = \"x\"",
        &[],
        &[],
        "/shoal.toml:2: there is no setting \"network.pod_cdir\"; did you mean \"network.pod_cidr\"?",
    );
    check(
        "[nonsense]\nzzz = 1",
        &[],
        &[],
        "/shoal.toml:2: there is no setting \"nonsense.zzz\"; `shoal config show` lists all settings",
    );
    check("name = \"a\"\nname = \"b\"", &[], &[], "/shoal.toml:2: duplicate key");
    check(
        "[agent]\n\nmax_pods = 0",
        &[],
        &[],
        "/shoal.toml:3: agent.max_pods takes a number from 1 to 10000, not \"0\"",
    );
    check(
        "",
        &[("SHOAL_LISTEM", "x")],
        &[],
        "environment variable SHOAL_LISTEM: there is no setting \"SHOAL_LISTEM\"; did you mean \"SHOAL_LISTEN\"?",
    );
    check(
        "",
        &[],
        &[("runtime", "docker")],
        "flag --runtime: runtime takes one of auto, containerd, cri, embedded, hollow, not \"docker\"",
    );
    check(
        "[network]\npod_cidr = \"10.100.0.0/24\"",
        &[],
        &[],
        "settings: network.pod_cidr takes a range that does not overlap network.service_cidr (10.96.0.0/12), not \"10.100.0.0/24\"",
    );
}

#[test]
fn a_joining_node_knows_its_seeds_and_where_it_is_dialled() {
    let text = "join = [\"a.example:6443\"]\naddress = \"10.1.2.3\"\n[mesh]\ncertificate_lifetime = \"90m\"\n";
    let settings = load(text, &[("SHOAL_ZONE", "room-1")], &[("join", "10.0.0.1:6443, [fd00::1]:7000")]).unwrap();
    let mesh = &settings.node.mesh;
    assert_eq!(mesh.join, ["10.0.0.1:6443", "[fd00::1]:7000"]);
    assert_eq!((mesh.zone.as_str(), mesh.certificate_lifetime), ("room-1", Duration::from_mins(90)));
    assert_eq!(mesh.advertise, ["10.1.2.3:6443".parse().unwrap()]);
    let text = "mesh.advertise = [\"192.0.2.7:1\", \"[fd00::2]:2\"]";
    assert_eq!(load(text, &[], &[]).unwrap().node.mesh.advertise.len(), 2);
}

#[test]
fn what_cannot_be_joined_or_told_is_refused() {
    for (key, value) in [
        ("join", "10.0.0.1"),
        ("join", "10.0.0.1:0"),
        ("join", "fd00::1:x"),
        ("join", "https://a:6443"),
        ("join", ":6443"),
        ("join", &vec!["a:1"; 65].join(",")),
        ("mesh.advertise", "0.0.0.0:6443"),
        ("mesh.advertise", "a.example:6443"),
        ("mesh.advertise", "10.0.0.1:1,10.0.0.1:2,10.0.0.1:3,10.0.0.1:4,10.0.0.1:5"),
        ("mesh.certificate_lifetime", "59s"),
        ("mesh.certificate_lifetime", "366d"),
        ("zone", "-a"),
        ("zone", "a b"),
        ("network.node_prefix", "12"),
        ("network.vxlan_port", "0"),
        ("network.routing", "vxlan"),
        ("network.source_check_exempt_namespaces", "No Namespace"),
        ("network.cluster_cidr", "10.244.0.0/16,10.245.0.0/16"),
        ("network.cluster_cidr", "10.244.0.0/16,fd00::/48"),
        ("network.pod_cidr", "fd00::/64"),
        ("network.load_balancer_pools", "192.0.2.0/28,192.0.2.9-192.0.2.20"),
        ("address", "10.0.0.1,10.0.0.2"),
        ("network.cluster_cidr", "10.96.0.0/16"),
    ] {
        assert!(load("", &[], &[(key, value)]).is_err(), "{key} = {value}");
    }
    let pool = ("network.load_balancer_pools", "10.96.0.0/28");
    assert!(load("", &[], &[pool, ("network.service_cidr", "10.96.0.0/12")]).is_err());
}

#[test]
fn without_a_range_of_its_own_a_node_has_the_first_of_the_clusters() {
    let own = |text: &str| load(text, &[], &[]).unwrap().node.network.own_pod_cidr().to_string();
    assert_eq!(own(""), "10.244.0.0/24");
    assert_eq!(own("[network]\ncluster_cidr = \"10.32.0.0/12\"\nnode_prefix = 22"), "10.32.0.0/22");
    assert_eq!(own("[network]\npod_cidr = \"10.7.0.0/26\""), "10.7.0.0/26");
    let network = load("", &[], &[]).unwrap().node.network;
    let cluster = |own: &str| network.cluster_range(own.parse().unwrap(), network.cluster_cidr).to_string();
    assert_eq!((cluster("10.244.3.0/24"), cluster("10.7.0.0/26")), ("10.244.0.0/16".into(), "10.7.0.0/26".into()));
}

#[test]
fn a_token_is_no_setting_and_never_shown() {
    let settings = load("", &[("SHOAL_TOKEN", "shoal1.a.b.secret")], &[]).unwrap();
    assert_eq!(settings.node.mesh.token, None, "it is read where it is needed");
    let error = load("", &[("SHOAL_TOKENS", "x")], &[]).unwrap_err();
    assert!(error.contains("SHOAL_TOKENS"), "{error}");
    let shown = format!("{:?}", shoal_actors::settings::Secret::new("shoal1.a.b.secret"));
    assert!(!shown.contains("secret\"") && !shown.contains("shoal1"), "{shown}");
}

#[test]
fn the_reference_is_current() {
    let generated =
        [("docs/reference/settings.md", reference::text()), ("config/default.toml", reference::configuration_file())];
    let package = std::env::var("CARGO_MANIFEST_DIR").unwrap_or_else(|_| env!("CARGO_MANIFEST_DIR").to_owned());
    for (name, text) in generated {
        let path = Path::new(&package).join("../..").join(name);
        let is_current = || std::fs::read_to_string(&path).is_ok_and(|known| known == text);
        if std::env::var_os("SHOAL_TEST_BLESS").is_some() && !is_current() {
            std::fs::write(&path, &text).unwrap();
        }
        assert!(is_current(), "{name} is outdated; run SHOAL_TEST_BLESS=1 cargo test -p shoal-cli --lib settings");
    }
}

#[test]
fn shipped_file_sets_nothing_and_loads_with_every_line_uncommented() {
    assert!(load(defaults::TEXT, &[], &[]).unwrap().node.local.values.is_empty());
    assert_eq!(load(&defaults::uncommented(defaults::TEXT), &[], &[]).unwrap().node.local.values.len(), keys().len());
}

#[test]
fn shoal_log_is_an_alias_that_the_full_name_overrides() {
    let filter = |environment: &[(&str, &str)]| load("", environment, &[]).unwrap().log.filter;
    assert_eq!(
        filter(&[("SHOAL_LOG", "warn,shoal::actors=debug")]),
        "warn,shoal::actors=debug,shoal_actors=debug,openraft=off"
    );
    assert_eq!(filter(&[("SHOAL_LOG_FILTER", "warn"), ("SHOAL_LOG", "debug")]), "warn,openraft=off");
}

#[test]
fn invalid_stored_value_keeps_the_last_valid_one() {
    let values =
        |all: &[(&str, &str)]| all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let base = load("backup.keep = 3\nbackup.every = '2h'", &[], &[]).unwrap().node;
    let saved = shoal_actors::settings::SavedSettings {
        fixed: values(&[("network.service_cidr", "10.43.0.0/16")]),
        accepted: values(&[("network.load_balancer_pools", "192.0.2.64/27")]),
        notices: Vec::new(),
    };
    let stored = values(&[
        ("network.load_balancer_pools", "10.43.0.0/27"),
        ("backup.keep", "many"),
        ("backup.every", "1h30m"),
        ("authn.oidc.issuers", "https://a.example"),
        ("authn.oidc.client_ids", "shoal"),
        ("data", "/elsewhere"),
        ("typo", "1"),
    ]);
    let layered = saved.layer(&base, &stored);
    assert_eq!(
        layered.ignored.keys().collect::<Vec<_>>(),
        ["backup.keep", "data", "network.load_balancer_pools", "typo"]
    );
    let node = layered.settings;
    assert_eq!(node.network.load_balancer_pools, ["192.0.2.64/27".parse().unwrap()]);
    assert_eq!((node.backup.keep, node.backup.every, node.oidc.len()), (3, Duration::from_mins(90), 1));
    assert_eq!(node.data, base.data);
}

#[test]
fn list_values_survive_their_text_form() {
    for items in [vec!["a", "b"], vec!["", "b"], vec!["a=1,2"], vec![]] {
        let items: Vec<String> = items.into_iter().map(String::from).collect();
        assert_eq!(Value::items(&Value::Many(items.clone()).text()), items);
    }
}

#[test]
fn issuers_have_an_item_of_each_list_or_share_one() {
    let text = "[authn.oidc]\nissuers = [\"https://a\", \"https://b\"]\nclient_ids = [\"x\"]\nusername_claims = [\"email\", \"sub\"]\n";
    let issuers = load(text, &[], &[]).unwrap().node.oidc;
    let told: Vec<_> =
        issuers.iter().map(|one| (&*one.client_id, &*one.username_claim, &*one.username_prefix)).collect();
    assert_eq!(told, [("x", "email", ""), ("x", "sub", "https://b#")]);
    for (more, why) in [
        ("groups_claims = [\"a\", \"b\", \"c\"]", "authn.oidc.groups_claims takes 2 items"),
        ("required_claims = [\"a\"]", "authn.oidc.required_claims takes claims with values"),
        ("rules = '[{issuer: {url: \"https://c\"}}]'", "authn.oidc.rules takes entries for the URLs"),
        ("rules = '[{userValidationRules: [{expression: user}]}]'", "must evaluate to bool"),
    ] {
        let error = load(&format!("{text}{more}\n"), &[], &[]).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    assert!(load("authn.oidc.issuers = [\"http://a\"]", &[], &[]).unwrap_err().contains("https"));
}

#[test]
fn patience_stretches_gossip_and_links_alike() {
    let mesh = |patience| load("", &[], &[("mesh.patience", patience)]).map(|settings| settings.node.mesh);
    let (usual, patient) = (mesh("1").unwrap(), mesh("40").unwrap());
    assert_eq!((usual.membership(), usual.links()), Default::default());
    let gossip = patient.membership();
    assert_eq!(
        [gossip.successor_period, gossip.suspect_after, gossip.dead_after].map(|time| time.as_secs()),
        [20, 20, 48]
    );
    assert_eq!((patient.links().patience, patient.links().dial_within), (40, Duration::from_mins(2)));
    assert!(mesh("0").is_err() && mesh("61").is_err());
}

#[test]
fn an_explicit_default_toleration_applies_to_all_pods() {
    let seconds = |text: &str, environment: &[(&str, &str)], flags: &[(&'static str, &str)]| {
        let control = load(text, environment, flags).unwrap().node.control;
        (control.default_toleration.as_secs(), control.eviction_toleration.as_secs())
    };
    assert_eq!(seconds("", &[], &[]), (5, 300));
    assert_eq!(seconds("[control]\ndefault_toleration = \"5s\"", &[], &[]), (5, 5));
    assert_eq!(seconds("", &[("SHOAL_CONTROL_DEFAULT_TOLERATION", "20s")], &[]), (20, 20));
    assert_eq!(seconds("", &[], &[("control.default_toleration", "10m")]), (600, 600));
    assert_eq!(
        seconds("[control]\neviction_toleration = \"1m\"", &[], &[("control.default_toleration", "8s")]),
        (8, 60)
    );
}

#[test]
fn dashboard_is_enabled_unless_the_node_or_the_cluster_turns_it_off() {
    use shoal_actors::settings::SettingsSchema as _;

    let base = load("", &[], &[]).unwrap().node;
    assert!(base.api.is_dashboard_enabled);
    assert!(!load("dashboard.enabled = false", &[], &[]).unwrap().node.api.is_dashboard_enabled);
    let stored = [("dashboard.enabled".to_owned(), "false".to_owned())].into_iter().collect();
    assert!(!TableSchema.apply(&base, &Default::default(), &stored).unwrap().api.is_dashboard_enabled);
}

#[test]
fn encryption_follows_the_cluster_and_not_the_file() {
    for (file, stored, expected) in [
        ("wireguard", None, false),
        ("wireguard", Some("off"), false),
        ("wireguard", Some("wireguard"), true),
        ("off", Some("wireguard"), true),
        ("", None, false),
        ("", Some("on"), false),
        ("", Some("wireguard"), true),
    ] {
        let text = if file.is_empty() { String::new() } else { format!("network.encryption = '{file}'") };
        let base = load(&text, &[], &[]).unwrap().node;
        assert_eq!(base.network.wireguard.is_enabled, file != "off");
        let values = stored.map(|value| ("network.encryption".to_owned(), value.to_owned())).into_iter().collect();
        let layered = shoal_actors::settings::SavedSettings::default().layer(&base, &values);
        assert_eq!(layered.settings.network.wireguard.is_enabled, expected, "{file}, {stored:?}");
    }
}
