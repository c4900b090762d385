package main

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// leaderless tells that nobody has answered who serves the mirrors of a cluster. Where a host leads, and
// only its control cannot be asked from here, how the mirrors are is not known.
func (e env) leaderless(f *controlFlags, verb string, st *admin.Status) int {
	c := st.Cluster
	if c.Role == string(cluster.StandsBy) {
		err := errors.New(unserved(c))
		if !f.json && columnsOf(e.stdout) == 0 {
			say(e.stdout, "unknown: %s", plain(err.Error()))
		}
		return e.unknown(f, verb, err)
	}
	if f.json {
		e.line(st)
		return exitFindings
	}
	say(e.stdout, "%s", plain(unserved(c)))
	return exitFindings
}

// unserved tells why the host that has answered knows of no mirror.
func unserved(c *admin.Cluster) string {
	switch c.Role {
	case string(cluster.StandsBy):
		return c.Reason
	case string(cluster.TakingOver):
		text := "taking over: host " + c.Host + " opens the mirrors"
		if c.PreviousFailure != "" {
			text += "; before that, " + c.PreviousFailure
		}
		return text
	}
	if c.EtcdWarning != "" {
		return "no leader: " + c.Reason + "; warning: " + c.EtcdWarning
	}
	return "no leader: " + c.Reason
}

// ledBy tells in a few words who leads and who could, "" without a cluster.
func ledBy(c *admin.Cluster, now time.Time) string {
	if c == nil {
		return ""
	}
	text := fmt.Sprintf("led by %s for %s (term %d)", c.Leader, lasting(now.Sub(c.Led)), c.Term)
	by := make(map[string][]string)
	var states []string
	for _, h := range c.Hosts {
		if h.Name == c.Leader {
			continue
		}
		if by[h.State] == nil {
			states = append(states, h.State)
		}
		by[h.State] = append(by[h.State], h.Name)
	}
	for _, state := range states {
		what := state
		if state == string(cluster.StandsBy) {
			what = "standing by"
		}
		text += fmt.Sprintf(", %s: %s", what, strings.Join(by[state], " "))
	}
	if len(by[string(cluster.StandsBy)]) == 0 {
		text += ", nobody could take over"
	}
	if c.EtcdWarning != "" {
		text += "; warning: " + c.EtcdWarning
	}
	return text
}

// cluster tells all about the hosts.
func (d details) cluster(c *admin.Cluster, members int) {
	if c == nil {
		return
	}
	d.head("cluster: %s", ledBy(c, d.now))
	d.fact("lease", "%v left before a failover is possible", c.LeaseLeft.Round(100*time.Millisecond))
	d.fact("takeovers", "%d on this host since it started; the last one took %v", c.TakeOvers, c.TookOver.Round(time.Millisecond))
	d.fact("etcd", "%s", c.Error)
	for _, h := range c.Hosts {
		text := h.State
		if h.State != "not there" {
			text += fmt.Sprintf(", reaches %d of %s, ZEO address %s", len(h.Reaches), counted(int64(members), "backend", "backends"), h.ZEO)
			if !h.Since.IsZero() {
				text += ", running since " + moment(h.Since)
			}
		}
		switch {
		case h.Fallback && h.State != "never leads":
			text += ", leads only if no host with a full backend can"
		case h.Priority > 0:
			text += fmt.Sprintf(", priority %d", h.Priority)
		}
		if h.Fault != "" {
			text += ", cannot serve clients: " + h.Fault
		}
		d.fact("host "+plaintext.Line(h.Name), "%s", text)
	}
}
