package daemon

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
)

const (
	// warningCheck is followed by the kind of a finding. Each kind is a warning of its own, so that a
	// certificate that expires in weeks does not hide the event for another problem.
	warningCheck = "check-"
	// findingLag is how long a host may announce a finding after its cause is gone.
	findingLag = 5 * time.Second
)

// checkWarnings keeps the warnings of open mirrors in line with the findings of the checks.
type checkWarnings struct {
	opened *running.Opened
	raised map[string][]string           // the kinds, by mirror
	failed map[readiness.Topic]time.Time // when a mirror last reported a backend or backup itself
}

func newCheckWarnings(opened *running.Opened) *checkWarnings {
	return &checkWarnings{opened: opened, raised: make(map[string][]string), failed: make(map[readiness.Topic]time.Time)}
}

func (w *checkWarnings) update(findings []readiness.Finding) {
	w.noteFailures()
	for name, m := range w.opened.Mirrors {
		texts := make(map[string][]string)
		for _, f := range findings {
			if _, known := w.failed[f.Topic]; !known && !isOfAnotherSite(f.Topic, name, m) {
				texts[f.Kind] = append(texts[f.Kind], f.Text)
			}
		}
		kinds := slices.Sorted(maps.Keys(texts))
		for _, kind := range kinds {
			m.SetWarning(raidstorage.Warning{Kind: warningCheck + kind, Message: strings.Join(texts[kind], "; ")})
		}
		for _, kind := range w.raised[name] {
			if texts[kind] == nil {
				m.ClearWarning(warningCheck+kind, "")
			}
		}
		w.raised[name] = kinds
	}
}

// isOfAnotherSite reports whether topic is a backend or backup of a declared site to which the named mirror does not belong.
func isOfAnotherSite(topic readiness.Topic, name string, m *raidstorage.Mirror) bool {
	owner, _, isMember := strings.Cut(topic.Subject, "/")
	others := siblings.Of(m)
	return isMember && owner != name && others != nil && others.Sites() != nil && !others.Sites().Related(name, owner)
}

// noteFailures finds the backends and backups that the status already shows as out of service.
func (w *checkWarnings) noteFailures() {
	maps.DeleteFunc(w.failed, func(_ readiness.Topic, at time.Time) bool { return time.Since(at) > findingLag })
	for name, m := range w.opened.Mirrors {
		for _, b := range running.Outline(m).Backends {
			if b.State == raidstorage.StateFailed || b.State == raidstorage.StateDisabled {
				w.failed[readiness.Topic{Kind: readiness.Backend, Subject: config.MemberName(name, b.Name)}] = time.Now()
			}
		}
		for _, b := range w.opened.Backups(name) {
			if b.LastError != "" {
				w.failed[readiness.Topic{Kind: readiness.Backup, Subject: config.MemberName(name, b.Name)}] = time.Now()
			}
		}
	}
}

// clusterFindings returns the findings that the hosts announce, and those that only a comparison shows. A
// standby that lacks one of leaderIPs, the leader's ZEO addresses, gets a note instead: the address floats.
func clusterFindings(hosts []cluster.Host, leader string, leaderIPs []string) (all []readiness.Finding, notes []string) {
	results := make(map[string]readiness.Result)
	for _, v := range hosts {
		var result readiness.Result
		if json.Unmarshal([]byte(v.Checks), &result) == nil {
			results[v.Name] = result
		}
	}
	for _, name := range slices.Sorted(maps.Keys(results)) {
		own := results[name]
		for _, f := range slices.Concat(own.Findings, extraSecrets(own, results), otherArchives(own, results[leader]), refusesWrites(own, results[leader])) {
			if floats := f.Kind == readiness.Address && f.Subject != "" && slices.Contains(leaderIPs, f.Subject); floats && name != leader {
				notes = append(notes, fmt.Sprintf("host %s can take over only if the address %s moves to it", name, f.Subject))
				continue
			}
			f.Text = "on host " + name + ", " + f.Text
			all = append(all, f)
		}
	}
	return all, notes
}

// extraSecrets finds a secret that one host accepts and another does not.
func extraSecrets(own readiness.Result, hosts map[string]readiness.Result) []readiness.Finding {
	for _, name := range slices.Sorted(maps.Keys(hosts)) {
		if slices.ContainsFunc(own.Secrets, func(s string) bool { return !slices.Contains(hosts[name].Secrets, s) }) {
			return []readiness.Finding{{Topic: readiness.Topic{Kind: readiness.Secret},
				Text: "the server accepts a secret that host " + name + " does not; finish the rotation, so that all hosts run with the same secret-file"}}
		}
	}
	return nil
}

// refusesWrites finds a host whose takeover would end all commits.
func refusesWrites(own, leader readiness.Result) []readiness.Finding {
	if !own.ReadOnly || leader.ReadOnly {
		return nil
	}
	return []readiness.Finding{{Topic: readiness.Topic{Kind: readiness.Config},
		Text: "<zeo> has read-only, so no client could commit after a takeover; remove that key, or set never-lead, and restart the host"}}
}

// otherArchives finds the backups that a failover would continue in another archive.
func otherArchives(own, leader readiness.Result) (all []readiness.Finding) {
	for _, backup := range slices.Sorted(maps.Keys(own.Archives)) {
		if want, ok := leader.Archives[backup]; ok && own.Archives[backup] != want {
			all = append(all, readiness.Finding{Topic: readiness.Topic{Kind: readiness.Backup, Subject: backup},
				Text: "the directory of backup " + backup + " holds another archive than on the leader; mount the same directory on all hosts"})
		}
	}
	return all
}

// findings is [clusterFindings] for this host as the leader. It also reports that this host refuses commits.
func (h *host) findings() ([]readiness.Finding, []string) {
	running := h.runner.Status().Hosts
	all, notes := clusterFindings(running, h.name, h.zeoHosts())
	if !h.Started.Server.ReadOnly {
		return all, notes
	}
	mayBeWritable := func(listed config.Host) bool {
		isReadOnly := func(v cluster.Host) bool { return v.Name == listed.Name && readiness.RefusesCommits(v.Checks) }
		return listed.Name != h.name && !listed.NeverLead && !slices.ContainsFunc(running, isReadOnly)
	}
	text := "no client can commit, because the leader, host " + h.name + ", has read-only in <zeo>"
	if !slices.ContainsFunc(h.ownCluster().Hosts, mayBeWritable) { // the whole cluster is meant to be read-only
		return all, append(notes, text)
	}
	text += "; bring back a writable host, which then takes over, or remove that key and restart the leader"
	return append(all, readiness.Finding{Topic: readiness.Topic{Kind: readiness.Config}, Text: text}), notes
}

// notes implements admin.Config.Notes for the leader.
func (h *host) notes() []string {
	_, notes := h.findings()
	if n := len(h.Started.Cluster.Secrets); n > 1 {
		notes = append(notes, fmt.Sprintf("the certificates of %d secrets are accepted until the rotation is finished", n))
	}
	return notes
}

// unmirroredNotes names the databases in files that have no second copy.
func unmirroredNotes(cfg *config.Config) (notes []string) {
	for _, s := range cfg.Storages {
		if _, ok := s.Kind.(*config.FileStorage); ok {
			notes = append(notes, "storage "+s.Name+" is not mirrored and has no backup")
		}
	}
	slices.Sort(notes)
	return notes
}
