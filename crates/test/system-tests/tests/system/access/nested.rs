//! A command under `lock`, `elect` or `watch --exec` acts on the cluster and as the user it names.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use kv_testkit::{Cluster, Process, programs, run, wait_until};
use tempfile::TempDir;

use super::secure;

/// The ways for the outer command to name production, and its user there. `@` is the binary.
const OUTER: [(&str, &str); 11] = [
    ("@ --credentials prod", "root"),
    ("KV_CREDENTIALS=prod @", "root"),
    ("KV_CREDENTIALS=staging @ --credentials prod", "root"),
    ("@ --context prod", "root"),
    ("KV_CONTEXT=prod @", "root"),
    ("@ --config prod.toml", "root"),
    ("KV_CLI_CONFIG=prod.toml @", "root"),
    ("@ --cluster $PROD --client-port-offset 0 --cacert both.crt --cert prod/client.pem", "root"),
    ("KV_ENDPOINTS=$PROD KV_CACERT=both.crt KV_CERT=prod/client.pem @", "root"),
    ("ETCDCTL_ENDPOINTS=$PROD ETCDCTL_CACERT=both.crt ETCDCTL_CERT=prod/client.pem @", "root"),
    ("KV_PASSWORD=of-prod @ --endpoints $PROD --cacert both.crt --user bob", "bob"),
];

/// The nested commands, each with its cluster, and its user unless that is inherited.
const INNER: [(&str, &str, Option<&str>); 14] = [
    ("@", "prod", None),
    ("@ --credentials staging", "staging", Some("root")),
    ("KV_CREDENTIALS=staging @", "staging", Some("root")),
    ("@ --context staging", "staging", Some("root")),
    ("KV_CONTEXT=staging @", "staging", Some("root")),
    ("@ --config staging.toml", "staging", Some("root")),
    ("@ --credentials prod-ann", "prod", Some("ann")),
    ("@ --cert prod-ann/client.pem", "prod", Some("ann")),
    ("@ --user bob:of-prod", "prod", Some("bob")),
    ("@ --endpoints $PROD", "prod", None),
    ("@ --endpoints localhost:${PROD#*:}", "prod", None),
    ("@ --endpoints $STAGING --cacert both.crt", "staging", Some("not logged in")),
    ("KV_ENDPOINTS=$STAGING @ --credentials moved", "staging", Some("root")),
    (
        "KV_ENDPOINTS=$STAGING KV_CACERT=staging/ca.crt KV_USER=bob KV_PASSWORD=of-staging @",
        "staging",
        Some("bob"),
    ),
];

/// Two secure clusters, and a directory with every kind of credentials for them.
struct Site {
    prod: Cluster,
    staging: Cluster,
    home: TempDir,
}

impl Site {
    fn new() -> Self {
        let site = Self {
            prod: secure::bootstrap(1),
            staging: secure::bootstrap(1),
            home: TempDir::new().unwrap(),
        };

        for (name, cluster) in [("prod", &site.prod), ("staging", &site.staging)] {
            let mut root = secure::root(cluster, 1);
            root.add_user("ann", None).unwrap();
            root.add_user("bob", Some(format!("of-{name}").as_str().into())).unwrap();

            let dir = site.home.path().join(name);
            symlink(secure::credentials(cluster, 1), &dir).unwrap();
            let address = cluster.client_address(1);
            let file = format!("endpoints = '{address}'\ncredentials = '{name}'");
            fs::write(dir.with_extension("toml"), file).unwrap();
            site.output(&format!("@ --credentials {name} context add {name}"));
        }

        site.output(
            "@ --context prod cert client ann --out prod-ann
             @ --context prod user grant-role bob root
             cat prod/ca.crt staging/ca.crt > both.crt
             cp -RL staging moved
             echo $PROD > moved/endpoints",
        );
        site
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = programs::command("sh");
        shell.args(["-ec", &script.replace('@', "\"$CLI\"")]).current_dir(&self.home);
        shell.env("CLI", programs::path("kv-cli")).env("BACKUP", programs::path("kv-backup"));
        shell.env("PROD", self.prod.client_address(1));
        shell.env("STAGING", self.staging.client_address(1));
        shell.env("XDG_STATE_HOME", self.home.path()).env("KV_TIMEOUT", "30s");
        shell
    }

    #[track_caller]
    fn output(&self, script: &str) -> String {
        let (code, out, err) = run(&mut self.shell(script));
        assert_eq!(code, Some(0), "{script}: {out}{err}");
        out
    }

    /// Asserts where the commands of a `kv-cli` go, and as whom.
    #[track_caller]
    fn expect(&self, command: &str, cluster: &str, user: &str) {
        let out = self.output(&format!("printf 'context show\nauth status' | ({command})"));

        let address = if cluster == "prod" { &self.prod } else { &self.staging }.client_address(1);
        let (_, port) = address.split_once(':').unwrap();
        assert!(out.contains(&format!(":{port}")), "{command}: {out}");
        assert!(out.ends_with(&format!("you are {user}\n")), "{command}: {out}");
    }

    /// Returns the connection options that are in force for a command.
    fn options(&self, command: &str) -> Vec<String> {
        let printed = self.output(&format!("{command} --print-config"));
        let lines =
            printed.lines().filter(|line| !line.starts_with('#') || line.contains("<secret>"));
        lines.map(str::to_owned).collect()
    }
}

#[test]
fn every_pair_of_sources_leads_to_the_cluster_and_the_user_that_were_named() {
    let site = Site::new();

    for (number, (outer, outer_user)) in OUTER.iter().enumerate() {
        site.output(&format!("{outer} lock job -- sh -c 'export -p' > outer-{number}"));

        for (inner, cluster, user) in INNER {
            let nested = format!(". ./outer-{number}; {inner}");
            site.expect(&nested, cluster, user.unwrap_or(outer_user));

            let backup = nested.replace('@', "\"$BACKUP\"");
            assert_eq!(site.options(&backup), site.options(&nested), "{outer}: {inner}");
        }
    }
}

#[test]
fn the_rules_hold_for_every_parent_and_at_every_depth() {
    let site = Site::new();
    let as_bob = "KV_PASSWORD=of-prod @ --credentials prod --user bob";

    site.expect("@ --context prod elect e v -- @ --credentials staging", "staging", "root");
    site.expect(
        &format!("{as_bob} lock a -- @ --credentials staging lock b -- @"),
        "staging",
        "root",
    );
    site.expect(
        "KV_CREDENTIALS=prod @ lock a -- @ lock b -- @ --credentials staging",
        "staging",
        "root",
    );

    // The user's own variables beside the credentials mean the same inside and outside.
    site.expect("KV_ENDPOINTS=$STAGING @ --credentials moved", "staging", "root");
    site.expect(
        "KV_ENDPOINTS=$STAGING @ --credentials moved lock a -- @ --credentials moved",
        "staging",
        "root",
    );
    site.expect(
        "KV_USER=bob KV_PASSWORD=of-prod @ --credentials prod lock a -- @ --credentials prod",
        "prod",
        "bob",
    );

    let variables = site.output(&format!("{as_bob} lock a -- @ --context staging lock b -- env"));
    assert!(!variables.contains("of-prod") && !variables.contains("of%2Dprod"));

    site.output("@ --context prod put flag on");
    let watch =
        "exec @ --context prod watch flag --current --exec @ --credentials prod-ann auth status";
    let log = Process::spawn(&mut site.shell(watch)).wait_for_log("you are");
    assert!(log.contains("you are ann"), "{log}");

    // An archiver announces itself to the cluster that it follows.
    site.output("@ --context prod lock a -- sh -c 'export -p' > outer");
    let backup = ". ./outer; exec \"$BACKUP\" run archive --plaintext --credentials staging";
    Process::spawn(&mut site.shell(backup)).wait_for_log("set backup-max-age");
    assert!(site.output("@ --context staging config get backup-max-age").contains("10m"));
}

#[test]
fn the_variables_of_etcdctl_win_if_the_script_has_changed_them() {
    let site = Site::new();
    let prod = "ETCDCTL_ENDPOINTS=$PROD ETCDCTL_CACERT=both.crt";
    let staging = "ETCDCTL_ENDPOINTS=$STAGING ETCDCTL_CACERT=both.crt";
    let expect = |outer: &str, inner: &str, cluster, user| {
        site.expect(&format!("{outer} lock a -- env {inner}"), cluster, user);
    };

    let with_certificate = format!("{prod} ETCDCTL_CERT=prod/client.pem @");
    let with_password = format!("{prod} ETCDCTL_USER=bob ETCDCTL_PASSWORD=of-prod @");
    let with_login = format!("{prod} ETCDCTL_USER=bob:of-prod @");
    for outer in [&with_certificate, &with_password, &with_login, "@ --credentials prod"] {
        // Production's credentials would fail in staging.
        expect(outer, &format!("{staging} @"), "staging", "not logged in");
        expect(outer, &format!("{staging} ETCDCTL_USER=bob:of-staging @"), "staging", "bob");
        expect(outer, &format!("{staging} ETCDCTL_CERT=staging/client.pem @"), "staging", "root");
        expect(outer, &format!("{prod} ETCDCTL_CERT=prod-ann/client.pem @"), "prod", "ann");
        expect(outer, &format!("{staging} @ --context prod"), "prod", "root");
    }

    site.output("@ --context staging user grant-role bob root");
    let to_staging = format!("{staging} ETCDCTL_PASSWORD=of-staging");
    expect(&with_password, &format!("{to_staging} @"), "staging", "bob");
    expect(&with_password, &format!("{to_staging} @ lock b -- @"), "staging", "bob");
    expect(&with_login, &format!("{to_staging} @"), "staging", "not logged in");
    expect(&with_login, "ETCDCTL_ENDPOINTS=localhost:${PROD#*:} @", "prod", "bob");

    let as_root = format!("env {staging} ETCDCTL_CERT=staging/client.pem");
    site.expect(&format!("@ --context prod elect e v -- {as_root} @"), "staging", "root");

    site.output("@ --context prod put flag on");
    let watch =
        format!("exec @ --context prod watch flag --current --exec {as_root} @ put flag up");
    Process::spawn(&mut site.shell(&watch)).wait_for_log("ok\n");
    assert_eq!(site.output("@ --context staging get flag"), "up\n");

    site.output("@ --context prod lock a -- sh -c 'export -p' > outer");
    let backup = format!(". ./outer; exec {as_root} \"$BACKUP\" run archive --plaintext");
    Process::spawn(&mut site.shell(&backup)).wait_for_log("set backup-max-age");
    assert!(site.output("@ --context staging config get backup-max-age").contains("10m"));
}

#[test]
fn a_changed_identity_of_etcdctl_wins_or_the_command_fails() {
    let site = Site::new();
    let as_bob = "ETCDCTL_USER=bob:of-prod";
    let as_ann = "ETCDCTL_CERT=prod-ann/client.pem";

    for (outer, _) in OUTER {
        site.expect(&format!("{outer} lock a -- env {as_bob} @"), "prod", "bob");
        site.expect(&format!("{outer} lock a -- env {as_ann} @"), "prod", "ann");
    }

    // Only what the job has set applies to a cluster that the variables do not name.
    let outer = "ETCDCTL_CACERT=staging/ca.crt @ --context prod lock a -- env";
    site.expect(&format!("{outer} {as_bob} @ lock b -- @"), "prod", "bob");

    let left_over = "ETCDCTL_ENDPOINTS=$STAGING @ --context prod lock a -- env";
    for command in [
        format!("{left_over} {as_bob} @"),
        format!("{left_over} {as_ann} @"),
        format!("{outer} {as_bob} @ --endpoints $PROD"),
        format!("{outer} {as_bob} KV_ENDPOINTS=$PROD @"),
    ] {
        let (code, _, err) = run(&mut site.shell(&format!("{command} put k v")));
        assert!(code == Some(2) && err.contains("the job has set ETCDCTL_"), "{command}: {err}");
    }

    // An explicit identity needs no guess, and neither do variables with their own addresses.
    site.expect(&format!("{left_over} {as_ann} @ --user bob:of-prod"), "prod", "bob");
    site.expect(&format!("{left_over} {as_bob} @ --endpoints $PROD"), "prod", "root");
}

#[test]
fn a_ca_that_the_job_has_set_for_etcdctl_leaves_the_inherited_cluster_alone() {
    let site = Site::new();
    let job = "@ --context prod lock a -- env ETCDCTL_CACERT=staging/ca.crt";

    site.expect(&format!("{job} @"), "prod", "root");
    site.expect(&format!("{job} ETCDCTL_USER=bob:of-prod @"), "prod", "bob");
    site.expect(&format!("{job} @ --endpoints https://$PROD"), "prod", "root");
    site.expect(&format!("ETCDCTL_ENDPOINTS=$PROD {job} @"), "prod", "root");
}

#[test]
fn a_failure_names_the_certificate_that_the_job_has_set_for_etcdctl() {
    let site = Site::new();
    let job = "@ --context prod lock a -- env ETCDCTL_CERT=staging/client.pem";

    let (code, _, err) = run(&mut site.shell(&format!("{job} @ --timeout 1s put k v")));
    assert!(code != Some(0) && err.contains("the job has set ETCDCTL_CERT"), "{err}");
}

#[test]
fn a_nested_command_says_that_it_ignores_the_endpoints_of_another_cluster() {
    let site = Site::new();
    let prod = site.prod.client_address(1);

    for (endpoints, inner, has_note) in
        [("$STAGING", "@", true), ("$STAGING", "@ --context prod", false), ("$PROD", "@", false)]
    {
        let nested = format!("ETCDCTL_ENDPOINTS={endpoints} @ --context prod lock a -- {inner}");
        site.expect(&nested, "prod", "root");

        let (_, _, err) = run(&mut site.shell(&format!("{nested} put k v")));
        let is_said = err.contains("ignoring ETCDCTL_ENDPOINTS") && err.contains(&prod);
        assert_eq!(is_said, has_note, "{nested}: {err}");
    }
}

#[test]
fn a_nested_command_says_that_the_endpoints_of_etcdctl_lead_it_to_another_cluster() {
    let site = Site::new();

    for (endpoints, has_note) in [("$STAGING", true), ("$PROD", false)] {
        let script = format!("env ETCDCTL_ENDPOINTS={endpoints} ETCDCTL_CACERT=both.crt");
        let nested = format!("@ --context prod lock a -- {script} @");
        let (_, _, err) = run(&mut site.shell(&format!("{nested} put k v")));
        assert_eq!(err.contains("using ETCDCTL_ENDPOINTS"), has_note, "{nested}: {err}");
    }
}

#[test]
fn the_addresses_of_another_cluster_keep_tls_and_a_denial_names_the_cause() {
    let site = Site::new();

    for trust in ["KV_CACERT=both.crt", "KV_INSECURE_SKIP_TLS_VERIFY=true"] {
        let outer = format!("{trust} @ --endpoints $PROD --user bob:of-prod lock a --");
        let nested = format!("{outer} @ --endpoints $STAGING");
        site.expect(&format!("{nested} --user bob:of-staging"), "staging", "bob");

        let (code, _, err) = run(&mut site.shell(&format!("{nested} get k")));
        assert!(code == Some(6) && err.contains("the cluster of the outer command"), "{err}");
    }
}

#[test]
fn the_certificate_of_the_outer_command_keeps_its_login() {
    let site = Site::new();
    let cli = "@ --endpoints $PROD --cacert both.crt --cert prod/client.pem";
    let login = "KV_USER=bob KV_PASSWORD=of-prod";

    site.expect(&format!("{login} {cli}"), "prod", "bob");
    site.expect(&format!("{login} {cli} lock a -- {cli}"), "prod", "bob");
    site.expect(&format!("{login} {cli} lock a -- @ --cert prod-ann/client.pem"), "prod", "ann");
}

#[test]
fn a_relative_path_in_another_directory_names_another_cluster() {
    let site = Site::new();
    site.output("mkdir other; cp -RL staging other/prod");
    site.output("echo \"credentials = 'prod'\" > other/prod.toml");

    for variable in ["KV_CREDENTIALS=prod", "KV_CLI_CONFIG=prod.toml"] {
        let nested = format!("{variable} @ lock a -- sh -c 'cd other; {variable} @'");
        site.expect(&nested, "staging", "root");
    }
}

#[test]
fn the_variables_can_be_forwarded_without_quotes() {
    let site = Site::new();
    site.output("@ --credentials prod lock a -- env | grep ^KV_ > outer");

    site.expect("set -a; . ./outer; @", "prod", "root");
    site.expect("set -a; . ./outer; @ --credentials staging", "staging", "root");
}

#[test]
fn another_member_keeps_the_identity_while_nodes_are_down() {
    let mut cluster = Cluster::start(3);
    let mut outer = programs::cli(&[cluster.client_address(1)]);
    wait_until("the addresses of all members", || {
        let status = cluster.client().status(&cluster.client_address(1));
        status.is_ok_and(|it| it.reply.members.iter().all(|node| node.client_address.is_some()))
    });
    for address in [1, 2].map(|node| cluster.client_address(node)) {
        wait_until("the timeline", || {
            let client = cluster.client();
            client.is_other_cluster(&address).is_ok() && client.timeline().is_some()
        });
    }
    let (_, variables, _) = run(outer.args(["--user", "bob:pw", "lock", "a", "--", "env"]));

    // First the endpoint of the outer command is down, and then the named member too.
    let member = cluster.client_address(2);
    for (down, named) in [(1, member.replace("127.0.0.1", "localhost")), (2, member)] {
        cluster.kill(down);
        let mut nested = programs::cli(&[named]);
        nested.envs(variables.lines().filter_map(|line| line.split_once('=')));

        let (_, options, err) = run(nested.arg("--print-config"));
        assert!(options.contains("KV_USER"), "{down}: {options}{err}");
    }
}
