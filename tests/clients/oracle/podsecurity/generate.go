package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"

	"k8s.io/pod-security-admission/api"
)

type object = map[string]any

// An option is a field and the values, as JSON, that it can have.
type option struct {
	field  string
	values []string
}

var flags = []string{`true`, `false`}

var handlers = []string{`{"httpGet":{"port":80}}`, `{"httpGet":{"port":80,"host":"a.example"}}`,
	`{"tcpSocket":{"port":80,"host":"b.example"}}`, `{"exec":{"command":["true"]}}`}

// The fields that the security contexts of pods and of containers share.
var sharedContext = []option{
	{"runAsNonRoot", flags},
	{"runAsUser", []string{`0`, `1000`}},
	{"seccompProfile", profiles},
	{"appArmorProfile", profiles},
	{"seLinuxOptions", []string{`{}`, `{"type":"container_t"}`, `{"type":"container_engine_t"}`, `{"type":"spc_t"}`,
		`{"type":"container_kvm_t","level":"s0"}`, `{"user":"u"}`, `{"role":"r","type":"other_t"}`}},
	{"windowsOptions", []string{`{}`, `{"hostProcess":false}`, `{"hostProcess":true}`, `{"runAsUserName":"user"}`}},
}

var profiles = []string{`{"type":"RuntimeDefault"}`, `{"type":"Unconfined"}`, `{"type":"Localhost","localhostProfile":"p"}`}

var containerContext = []option{
	{"privileged", flags},
	{"allowPrivilegeEscalation", flags},
	{"procMount", []string{`"Default"`, `"Unmasked"`}},
	{"capabilities", []string{`{}`, `{"drop":["all"]}`, `{"drop":["ALL"],"add":["NET_BIND_SERVICE"]}`,
		`{"drop":["KILL","ALL"],"add":["CHOWN"]}`, `{"add":["NET_RAW","NET_ADMIN"]}`, `{"add":["SYS_TIME","CAP_CHOWN"]}`}},
}

var sysctls = []string{"kernel.shm_rmid_forced", "kernel/shm_rmid_forced", "kernel.msgmax", "net.core.somaxconn",
	"net.ipv4.ip_local_port_range", "net.ipv4.tcp_syncookies", "net.ipv4.ping_group_range",
	"net.ipv4.ip_unprivileged_port_start", "net.ipv4.ip_local_reserved_ports", "net.ipv4.tcp_keepalive_time",
	"net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_keepalive_intvl", "net.ipv4.tcp_keepalive_probes", "net.ipv4.tcp_rmem",
	"net.ipv4.tcp_wmem", "net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat"}

var volumes = []string{`{"emptyDir":{}}`, `{"hostPath":{"path":"/"}}`, `{"configMap":{"name":"a"}}`,
	`{"secret":{"secretName":"a"}}`, `{"downwardAPI":{}}`, `{"projected":{}}`, `{"csi":{"driver":"a.example"}}`,
	`{"persistentVolumeClaim":{"claimName":"a"}}`, `{"image":{"reference":"a"}}`, `{"nfs":{"server":"a","path":"/"}}`,
	`{"gitRepo":{"repository":"a"}}`, `{"flexVolume":{"driver":"a"}}`, `{"awsElasticBlockStore":{"volumeID":"a"}}`,
	`{"gcePersistentDisk":{"pdName":"a"}}`, `{"fc":{"wwids":["a"]}}`, `{"cephfs":{"monitors":["a"]}}`}

type generator struct {
	*rand.Rand
	// The chance, in percent, that an option is set.
	rate int
}

func (g *generator) standard() api.LevelVersion {
	version := api.MajorMinorVersion(1, g.IntN(39))
	if g.IntN(3) == 0 {
		version = api.LatestVersion()
	}
	levels := []api.Level{api.LevelBaseline, api.LevelRestricted}
	if g.IntN(20) == 0 {
		levels = []api.Level{api.LevelPrivileged}
	}
	return api.LevelVersion{Level: pick(g, levels...), Version: version}
}

// pod returns a pod with random options. Two in three start from one that the restricted level allows.
func (g *generator) pod() object {
	g.rate = pick(g, 2, 6, 15)
	context, annotations, spec := object{}, object{}, object{}
	isWindows := g.IntN(15) == 0
	isHardened := g.IntN(3) > 0 && !isWindows
	if isHardened {
		context = decode(`{"runAsNonRoot":true,"seccompProfile":{"type":"RuntimeDefault"}}`).(object)
	}
	if isWindows {
		spec["os"] = object{"name": "windows"}
	}
	g.set(spec, option{"hostNetwork", flags}, option{"hostPID", flags}, option{"hostIPC", flags})
	if g.IntN(5) == 0 && !isWindows {
		spec["hostUsers"] = false
	}
	g.set(context, sharedContext...)
	for _, name := range sysctls[g.IntN(len(sysctls)):] {
		if g.IntN(300) < g.rate {
			appendTo(context, "sysctls", object{"name": name, "value": "1"})
		}
	}
	for n := 0; g.IntN(100) < 3*g.rate; n++ {
		volume := decode(pick(g, volumes...)).(object)
		volume["name"] = fmt.Sprint("v", n)
		appendTo(spec, "volumes", volume)
	}
	seccomp := []string{`"runtime/default"`, `"docker/default"`, `"unconfined"`, `"localhost/p"`}
	g.set(annotations, option{"seccomp.security.alpha.kubernetes.io/pod", seccomp})
	for n := range 1 + g.IntN(3) {
		name, list := fmt.Sprint("c", n), "containers"
		if n > 0 && g.IntN(3) == 0 {
			list = "initContainers"
		}
		appendTo(spec, list, g.container(name, isHardened, list == "containers"))
		g.set(annotations, option{"container.seccomp.security.alpha.kubernetes.io/" + name, seccomp},
			option{"container.apparmor.security.beta.kubernetes.io/" + name, []string{`"runtime/default"`, `"unconfined"`, `"localhost/p"`, `""`}})
	}
	spec["securityContext"] = context
	return object{"metadata": object{"name": "p", "annotations": annotations}, "spec": spec}
}

func (g *generator) container(name string, isHardened, hasProbes bool) object {
	container, context, lifecycle := object{"name": name, "image": "image"}, object{}, object{}
	if isHardened {
		context = decode(`{"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]}}`).(object)
	}
	g.set(context, sharedContext...)
	g.set(context, containerContext...)
	if context["privileged"] == true {
		delete(context, "allowPrivilegeEscalation")
	}
	if len(context) > 0 {
		container["securityContext"] = context
	}
	port := 1 + g.IntN(10000)
	g.set(container, option{"ports", []string{fmt.Sprintf(`[{"containerPort":%d}]`, port),
		fmt.Sprintf(`[{"containerPort":%d,"hostPort":%[1]d},{"containerPort":%d,"hostPort":%[2]d}]`, port, port*3)}})
	if hasProbes {
		g.set(container, option{"livenessProbe", handlers}, option{"readinessProbe", handlers}, option{"startupProbe", handlers})
		g.set(lifecycle, option{"postStart", handlers}, option{"preStop", handlers})
		container["lifecycle"] = lifecycle
	}
	return container
}

func (g *generator) set(target object, options ...option) {
	for _, option := range options {
		if g.IntN(100) < g.rate {
			target[option.field] = decode(pick(g, option.values...))
		}
	}
}

func appendTo(target object, field string, item object) {
	items, _ := target[field].([]object)
	target[field] = append(items, item)
}

func decode(text string) (value any) {
	check(json.Unmarshal([]byte(text), &value))
	return value
}

func pick[T any](g *generator, choices ...T) T {
	return choices[g.IntN(len(choices))]
}
