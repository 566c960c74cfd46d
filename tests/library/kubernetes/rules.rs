//! Checks of Kubernetes manifests that schema validation misses. Each rule takes all objects that
//! are applied together, and returns the problems that it finds.

use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Fields with a fixed set of values, for which the schemas accept any string.
const ENUMS: &[(&str, &[&str])] = &[
    ("podManagementPolicy", &["OrderedReady", "Parallel"]),
    ("unhealthyPodEvictionPolicy", &["AlwaysAllow", "IfHealthyBudget"]),
    ("whenUnsatisfiable", &["DoNotSchedule", "ScheduleAnyway"]),
    ("fsGroupChangePolicy", &["Always", "OnRootMismatch"]),
    ("imagePullPolicy", &["Always", "IfNotPresent", "Never"]),
    ("restartPolicy", &["Always", "Never", "OnFailure"]),
    ("protocol", &["TCP", "UDP"]),
    ("medium", &["Memory"]),
    ("policyTypes", &["Egress", "Ingress"]),
    ("accessModes", &["ReadWriteOnce", "ReadWriteOncePod"]),
    ("seccompProfile.type", &["RuntimeDefault"]),
    ("updateStrategy.type", &["RollingUpdate"]),
    ("concurrencyPolicy", &["Forbid"]),
    ("verbs", &["create", "delete", "get", "list", "patch", "watch"]),
];

/// The kinds of object that this project uses. The schema validator silently skips unknown kinds.
const KINDS: &[&str] = &[
    "apps/v1 Deployment",
    "apps/v1 StatefulSet",
    "batch/v1 CronJob",
    "batch/v1 Job",
    "monitoring.coreos.com/v1 PodMonitor",
    "networking.k8s.io/v1 NetworkPolicy",
    "policy/v1 PodDisruptionBudget",
    "rbac.authorization.k8s.io/v1 Role",
    "rbac.authorization.k8s.io/v1 RoleBinding",
    "v1 ConfigMap",
    "v1 PersistentVolumeClaim",
    "v1 Service",
    "v1 ServiceAccount",
];

/// Labels that users or Kubernetes set, and that our manifests therefore do not define.
const FOREIGN_LABELS: [&str; 3] =
    ["paxos-client", "kubernetes.io/metadata.name", "statefulset.kubernetes.io/pod-name"];

/// Kubernetes' limit for the name of a port.
const PORT_NAME_CHARS_MAX: usize = 15;

/// A rule returns one message for each violation in the objects.
type Rule = fn(&[Value]) -> Vec<String>;

pub const RULES: &[Rule] = &[
    check_kinds,
    check_enums,
    check_names,
    check_selectors,
    check_ports,
    check_references,
    check_hardening,
    check_rbac,
    check_probes,
    check_spread,
    check_members,
];

/// Calls `visit` with the parent key, key and value of every field in a tree.
fn walk<'value>(
    value: &'value Value,
    parent_key: &str,
    visit: &mut dyn FnMut(&str, &str, &'value Value),
) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| walk(item, parent_key, visit)),
        Value::Object(fields) => {
            for (key, field) in fields {
                visit(parent_key, key, field);
                walk(field, key, visit);
            }
        }
        _ => {}
    }
}

/// Returns the values of all fields with this name, at any depth.
fn fields_named<'value>(value: &'value Value, name: &str) -> Vec<&'value Value> {
    let mut matches = Vec::new();
    walk(value, "", &mut |_, key, field| matches.extend((key == name).then_some(field)));
    matches
}

/// Returns the string at a JSON pointer, or an empty string.
pub fn text<'value>(value: &'value Value, path: &str) -> &'value str {
    value.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

/// Iterates over the array in a field. A missing field counts as empty.
fn items<'value>(value: &'value Value, key: &str) -> impl Iterator<Item = &'value Value> {
    value[key].as_array().into_iter().flatten()
}

/// Formats an object's kind and name for messages.
fn title(object: &Value) -> String {
    format!("{} {}", text(object, "/kind"), text(object, "/metadata/name"))
}

fn of_kind<'value>(
    objects: &'value [Value],
    kind: &'value str,
) -> impl Iterator<Item = &'value Value> {
    objects.iter().filter(move |object| text(object, "/kind") == kind)
}

/// Returns each object that has a pod template, together with the template.
pub fn pods(objects: &[Value]) -> impl Iterator<Item = (&Value, &Value)> {
    objects.iter().filter_map(|object| {
        let paths = ["/spec/template", "/spec/jobTemplate/spec/template"];
        Some((object, paths.into_iter().find_map(|path| object.pointer(path))?))
    })
}

/// Returns the containers of a pod template, including init containers.
pub fn containers(template: &Value) -> impl Iterator<Item = &Value> {
    let spec = &template["spec"];
    items(spec, "initContainers").chain(items(spec, "containers"))
}

fn check_kinds(objects: &[Value]) -> Vec<String> {
    let kind =
        |object: &Value| format!("{} {}", text(object, "/apiVersion"), text(object, "/kind"));
    let unknown = objects.iter().map(kind).filter(|kind| !KINDS.contains(&kind.as_str()));
    unknown.map(|kind| format!("{kind} is not a known kind")).collect()
}

fn check_enums(objects: &[Value]) -> Vec<String> {
    let mut findings = Vec::new();
    for object in objects {
        walk(object, "", &mut |parent_key, key, field| {
            let qualified = format!("{parent_key}.{key}");
            let known = ENUMS.iter().find(|(name, _)| *name == key || *name == qualified);
            let Some((_, allowed)) = known else { return };
            let values = field.as_array().map_or(std::slice::from_ref(field), Vec::as_slice);
            for value in
                values.iter().filter(|value| !allowed.contains(&value.as_str().unwrap_or("?")))
            {
                findings.push(format!("{}: {key} is {value}, not {allowed:?}", title(object)));
            }
        });
    }
    findings
}

fn is_dns_label(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// Checks that names are valid and unique, and that each object has the standard labels.
fn check_names(objects: &[Value]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut findings = Vec::new();
    for object in objects {
        if !is_dns_label(text(object, "/metadata/name")) || !seen.insert(title(object)) {
            findings.push(format!("{}: the name is not a unique DNS label", title(object)));
        }
        let labels = &object["metadata"]["labels"];
        for label in ["app.kubernetes.io/name", "app.kubernetes.io/instance"] {
            if !labels[label].is_string() {
                findings.push(format!("{}: no label {label}", title(object)));
            }
        }
    }
    findings
}

/// Checks that every selector matches a pod.
fn check_selectors(objects: &[Value]) -> Vec<String> {
    let labels: Vec<&Value> = pods(objects).map(|(_, pod)| &pod["metadata"]["labels"]).collect();
    let matches_a_pod = |selector: &Map<String, Value>| {
        labels.iter().any(|labels| selector.iter().all(|(key, value)| labels[key] == *value))
    };
    let mut findings = Vec::new();
    for object in objects {
        let mut selectors = fields_named(object, "matchLabels");
        if text(object, "/kind") == "Service" {
            selectors.push(&object["spec"]["selector"]);
        }
        for selector in selectors {
            let Some(selector) = selector.as_object().filter(|selector| !selector.is_empty())
            else {
                findings.push(format!("{}: a selector is empty", title(object)));
                continue;
            };
            let is_foreign = selector.keys().all(|key| FOREIGN_LABELS.contains(&key.as_str()));
            if !is_foreign && !matches_a_pod(selector) {
                findings.push(format!("{}: no pod has {selector:?}", title(object)));
            }
        }
    }
    for (object, template) in pods(objects) {
        let (labels, selector) = (&template["metadata"]["labels"], &object["spec"]["selector"]);
        let mut selector = selector["matchLabels"].as_object().into_iter().flatten();
        if !selector.all(|(key, value)| labels[key] == *value) {
            findings.push(format!("{}: the selector does not match its own pods", title(object)));
        }
    }
    findings
}

/// Checks that each container port has a unique name, and that other objects refer to ports by
/// name.
fn check_ports(objects: &[Value]) -> Vec<String> {
    let mut port_names = BTreeSet::new();
    let mut findings = Vec::new();
    for (object, template) in pods(objects) {
        let pod_ports: Vec<&Value> =
            containers(template).flat_map(|container| items(container, "ports")).collect();
        let names: BTreeSet<&str> = pod_ports.iter().map(|port| text(port, "/name")).collect();
        let numbers: BTreeSet<String> =
            pod_ports.iter().map(|port| port["containerPort"].to_string()).collect();
        let is_valid_name = |name: &&str| is_dns_label(name) && name.len() <= PORT_NAME_CHARS_MAX;
        if names.len() < pod_ports.len()
            || numbers.len() < pod_ports.len()
            || !names.iter().all(is_valid_name)
        {
            findings.push(format!("{}: ports lack unique names or numbers", title(object)));
        }
        let http = pod_ports.iter().find(|port| port["name"] == "http");
        let http = http.map(|port| port["containerPort"].to_string()).unwrap_or_default();
        let scraped = text(template, "/metadata/annotations/prometheus.io~1port");
        if !scraped.is_empty() && http != scraped {
            findings.push(format!("{}: port {scraped} is scraped, not {http}", title(object)));
        }
        port_names.extend(names);
    }
    for object in objects {
        let kind = text(object, "/kind");
        let fields = match kind {
            "Service" => fields_named(object, "targetPort"),
            "NetworkPolicy" | "PodMonitor" => fields_named(object, "port"),
            _ => fields_named(object, "httpGet").into_iter().map(|probe| &probe["port"]).collect(),
        };
        for port in fields {
            let is_dns = kind == "NetworkPolicy" && *port == 53;
            if !is_dns && !port.as_str().is_some_and(|name| port_names.contains(name)) {
                findings.push(format!("{}: no container has port {port}", title(object)));
            }
        }
    }
    findings
}

/// Checks that the objects a pod refers to exist. Secrets are exempt, because users create them.
fn check_references(objects: &[Value]) -> Vec<String> {
    let exists = |kind: &str, name: &str| {
        objects
            .iter()
            .any(|object| text(object, "/kind") == kind && text(object, "/metadata/name") == name)
    };
    let mut findings = Vec::new();
    for (object, template) in pods(objects) {
        let spec = &template["spec"];
        let mut references = vec![("ServiceAccount", text(spec, "/serviceAccountName"))];
        // Kubernetes creates the `default` service account in every namespace.
        references.retain(|(_, name)| *name != "default");
        if text(object, "/kind") == "StatefulSet" {
            references.push(("Service", text(object, "/spec/serviceName")));
        }
        references.extend(
            fields_named(spec, "configMap").iter().map(|map| ("ConfigMap", text(map, "/name"))),
        );
        let claims = fields_named(spec, "claimName").into_iter().filter_map(Value::as_str);
        references.extend(claims.map(|name| ("PersistentVolumeClaim", name)));
        for (kind, name) in references.into_iter().filter(|(kind, name)| !exists(kind, name)) {
            findings.push(format!("{}: there is no {kind} \"{name}\"", title(object)));
        }
        let volumes = items(spec, "volumes").map(|volume| text(volume, "/name"));
        let claims = items(&object["spec"], "volumeClaimTemplates");
        let claims = claims.map(|claim| text(claim, "/metadata/name"));
        let volumes: BTreeSet<&str> = volumes.chain(claims).collect();
        for mount in containers(template).flat_map(|container| items(container, "volumeMounts")) {
            if !volumes.contains(text(mount, "/name")) {
                findings.push(format!("{}: no volume {}", title(object), mount["name"]));
            }
            // The kubelet never updates a file that is mounted with `subPath`.
            if !mount["subPath"].is_null() {
                findings.push(format!("{}: {} is a subPath", title(object), mount["mountPath"]));
            }
        }
    }
    findings
}

/// Checks the "restricted" Pod Security Standard, and a few stricter rules.
fn check_hardening(objects: &[Value]) -> Vec<String> {
    let mut findings = Vec::new();
    for (object, template) in pods(objects) {
        let spec = &template["spec"];
        // Only pods that call the Kubernetes API may mount a token.
        let has_role = of_kind(objects, "RoleBinding").any(|binding| {
            items(binding, "subjects").any(|subject| subject["name"] == spec["serviceAccountName"])
        });
        let pod_fields = [
            ("/automountServiceAccountToken", Value::from(has_role)),
            ("/enableServiceLinks", Value::from(false)),
            ("/securityContext/runAsNonRoot", Value::from(true)),
            ("/securityContext/seccompProfile/type", Value::from("RuntimeDefault")),
        ];
        let container_fields = [
            ("/securityContext/allowPrivilegeEscalation", Value::from(false)),
            ("/securityContext/readOnlyRootFilesystem", Value::from(true)),
            ("/securityContext/capabilities/drop", Value::from(vec!["ALL"])),
        ];
        let mut require = |location: &str, value: &Value, required: &[(&str, Value)]| {
            let missing =
                required.iter().filter(|(path, expected)| value.pointer(path) != Some(expected));
            findings.extend(
                missing.map(|(path, expected)| format!("{location}: {path} is not {expected}")),
            );
        };
        require(&title(object), spec, &pod_fields);
        for container in containers(template) {
            let location = format!("{}, container {}", title(object), container["name"]);
            require(&location, container, &container_fields);
        }
        let dangerous_keys =
            ["runAsUser", "runAsGroup", "privileged", "add", "hostNetwork", "hostPath"];
        let is_privileged = |key: &&str| match *key {
            "runAsUser" | "runAsGroup" => fields_named(spec, key).into_iter().any(|id| *id == 0),
            _ => !fields_named(spec, key).is_empty(),
        };
        let privileges = dangerous_keys.iter().filter(|key| is_privileged(key));
        findings
            .extend(privileges.map(|key| format!("{}: {key} grants privileges", title(object))));
        for container in containers(template) {
            let (_, tag) = text(container, "/image").rsplit_once(':').unwrap_or_default();
            let has_limit = container.pointer("/resources/limits/memory").is_some();
            if !has_limit || tag.is_empty() || tag == "latest" {
                let location = format!("{}, container {}", title(object), container["name"]);
                findings.push(format!("{location}: no memory limit, or no fixed image tag"));
            }
        }
    }
    findings
}

/// Checks that each RBAC rule covers named objects of one kind, and that bound service accounts
/// exist.
fn check_rbac(objects: &[Value]) -> Vec<String> {
    let mut findings = Vec::new();
    for role in of_kind(objects, "Role") {
        for rule in items(role, "rules") {
            let kinds: Vec<&Value> = items(rule, "resources").collect();
            if items(rule, "resourceNames").next().is_none() || kinds.len() != 1 || kinds[0] == "*"
            {
                findings.push(format!("{}: a rule is not limited to named objects", title(role)));
            }
        }
    }
    for binding in of_kind(objects, "RoleBinding") {
        let subjects =
            items(binding, "subjects").map(|subject| ("ServiceAccount", text(subject, "/name")));
        for (kind, name) in subjects.chain([("Role", text(binding, "/roleRef/name"))]) {
            if !of_kind(objects, kind).any(|object| text(object, "/metadata/name") == name) {
                findings.push(format!("{}: there is no {kind} \"{name}\"", title(binding)));
            }
        }
    }
    findings
}

/// Checks that nodes and sidecars have startup, liveness and readiness probes. Each needs its own
/// endpoint, because the three conditions are independent.
fn check_probes(objects: &[Value]) -> Vec<String> {
    let mut findings = Vec::new();
    for (object, template) in pods(objects) {
        // Skip application containers, which do not serve these endpoints.
        let serves_http =
            |container: &&Value| items(container, "ports").any(|port| port["name"] == "http");
        for container in containers(template).filter(serves_http) {
            let probes = [
                ("startupProbe", "/startupz"),
                ("livenessProbe", "/livez"),
                ("readinessProbe", "/readyz"),
            ];
            for (probe, path) in probes {
                if text(container, &format!("/{probe}/httpGet/path")) != path {
                    findings.push(format!("{}: {probe} does not request {path}", title(object)));
                }
            }
        }
    }
    findings
}

/// Checks that the pods of a StatefulSet avoid each other's machines with the highest weight. They
/// must not require that, or they would not start on a single machine or next to their volumes.
fn check_spread(objects: &[Value]) -> Vec<String> {
    let mut findings = Vec::new();
    for set in of_kind(objects, "StatefulSet") {
        let rules = &set["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"];
        let avoids_itself = |rule: &Value| {
            rule["weight"] == 100
                && rule["podAffinityTerm"]["topologyKey"] == "kubernetes.io/hostname"
                && rule["podAffinityTerm"]["labelSelector"] == set["spec"]["selector"]
        };
        if !items(rules, "preferredDuringSchedulingIgnoredDuringExecution").any(avoids_itself) {
            findings.push(format!("{}: its pods do not prefer separate machines", title(set)));
        }
    }
    findings
}

/// Checks that the settings list each pod with its DNS name and SSH port.
fn check_members(objects: &[Value]) -> Vec<String> {
    let mut findings = Vec::new();
    let runs_nodes =
        |set: &&Value| fields_named(set, "args").iter().all(|args| args[0] != "sidecar");
    for set in of_kind(objects, "StatefulSet").filter(runs_nodes) {
        let template = &set["spec"]["template"];
        let ports: Vec<&Value> =
            containers(template).flat_map(|container| items(container, "ports")).collect();
        let port = |name: &str| {
            let port = ports.iter().find(|port| port["name"] == name);
            port.map(|port| port["containerPort"].to_string()).unwrap_or_default()
        };
        let (name, service) = (text(set, "/metadata/name"), text(set, "/spec/serviceName"));
        let pods = 0..set["spec"]["replicas"].as_u64().unwrap_or_default();
        let pods: Vec<String> = pods.map(|ordinal| format!("{name}-{ordinal}")).collect();
        for settings in settings_files(objects) {
            // The service name may be followed by more DNS labels, such as the namespace.
            let describes = |member: &Value, pod: &String| {
                let address = text(member, "/address").strip_prefix(&format!("{pod}.{service}"));
                let port = format!(":{}", port("ssh"));
                let rest = address.and_then(|rest| rest.strip_suffix(&port));
                text(member, "/name") == pod
                    && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            };
            let members: Vec<&Value> = items(&settings, "members").collect();
            let all_match = members.iter().zip(&pods).all(|(member, pod)| describes(member, pod));
            if members.len() != pods.len() || !all_match {
                findings.push(format!("{}: {members:?} are not {pods:?}", title(set)));
            }
            let listens = items(&settings, "listen").all(|address| {
                address
                    .as_str()
                    .is_some_and(|address| address.ends_with(&format!(":{}", port("ssh"))))
            });
            if !listens || !text(&settings, "/http").ends_with(&format!(":{}", port("http"))) {
                findings.push(format!("{}: nodes listen on other ports", title(set)));
            }
        }
    }
    findings
}

/// Returns the nodes' settings files, which are stored in ConfigMaps.
pub fn settings_files(objects: &[Value]) -> Vec<Value> {
    let maps = objects.iter().filter(|object| text(object, "/kind") == "ConfigMap");
    let files = maps.map(|map| text(map, "/data/config.yaml")).filter(|file| !file.is_empty());
    files.map(|file| serde_saphyr::from_str(file).expect("the settings are YAML")).collect()
}
