package etcd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

const (
	// probeTimeout bounds the health check of one member. All members are checked concurrently.
	probeTimeout = 3 * time.Second
	// maxUnlisted bounds the members that are checked in addition to the configured endpoints.
	maxUnlisted = 16
)

var _ cluster.Warner = (*Election)(nil)

// memberStatus is the response to maintenance/status.
type memberStatus struct {
	Header struct {
		MemberID string `json:"member_id"`
	} `json:"header"`
	Used   number   `json:"dbSizeInUse"` // excludes free pages
	Quota  number   `json:"dbSizeQuota"`
	Errors []string `json:"errors"` // includes alarms
}

// member is an entry of cluster/member/list.
type member struct {
	ID         string   `json:"ID"`
	ClientURLs []string `json:"clientURLs"`
}

// probe is the result of checking one endpoint.
type probe struct {
	responds bool
	learner  bool  // it is not meant to serve requests
	quorum   bool  // it served a linearizable read, which takes a quorum
	refused  error // the read was refused for a reason other than availability, such as permissions
	status   memberStatus
	members  []member // nil if unknown
}

// Warning implements [cluster.Warner]. It reports that etcd has no quorum, that members are down,
// and that etcd is running out of space.
//
// A member that is missing from Options.Endpoints is checked at its advertised client URL. That URL
// need not be reachable from this host, so the member is reported only if an earlier call reached
// it.
func (s *Election) Warning(ctx context.Context) (report diagnosis.Report, err error) {
	endpoints, _, _ := s.client.current()
	bounded, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	probes := make([]probe, len(endpoints))
	var group sync.WaitGroup
	var answered atomic.Bool
	for i, endpoint := range endpoints {
		group.Go(func() {
			// After a brief failure of the first member, all requests could otherwise stay with a distant one.
			if probes[i] = s.probe(bounded, endpoint); probes[i].quorum && !answered.Swap(true) && i == 0 {
				s.client.prefer(endpoint)
			}
		})
	}
	down := s.unlisted.check(bounded, s.client)
	group.Wait()
	if err := ctx.Err(); err != nil {
		return report, err
	}
	s.unlisted.update(endpoints, probes)
	if i := slices.IndexFunc(probes, func(p probe) bool { return p.quorum }); i >= 0 {
		s.client.adoptNewPassword(ctx, endpoints[i])
	}

	var quorum, responds bool
	var refused error
	var space diagnosis.Report
	for i, p := range probes {
		quorum, responds = quorum || p.quorum, responds || p.responds
		refused = errors.Join(refused, p.refused)
		if !p.quorum && !p.learner && p.refused == nil {
			down = append(down, endpoints[i])
		}
		if space.Text == "" {
			space = p.status.spaceWarning()
		}
	}
	var names []string
	for _, endpoint := range down {
		names = append(names, s.client.opts.Describe(endpoint))
	}
	slices.Sort(names)
	switch {
	case !quorum && refused != nil:
		return report, refused
	case !responds:
		report = diagnosis.NoFailover("etcd has no quorum or is unreachable", ": no endpoint responds")
	case !quorum:
		report = diagnosis.NoFailover("etcd has no quorum", "")
	case len(down) == 1:
		report = diagnosis.Report{Text: "etcd member " + names[0] + " is down or unreachable", Down: down}
	case len(down) > 1:
		report = diagnosis.Report{Text: "etcd members " + strings.Join(names, ", ") + " are down or unreachable", Down: down}
	}
	return diagnosis.Join(report, space), nil
}

// probe checks one endpoint without failing over to another.
func (s *Election) probe(ctx context.Context, endpoint string) (p probe) {
	request := func(path string, in, out any) error {
		body, err := json.Marshal(in)
		if err == nil {
			body, err = s.client.exchange(ctx, endpoint, path, body)
		}
		if err != nil {
			return err
		}
		return json.Unmarshal(body, out)
	}
	// Some versions reserve the status for etcd's root user, so a refusal is not a failure.
	if p.responds = responded(request("maintenance/status", struct{}{}, &p.status)); !p.responds {
		return p
	}
	err := request("kv/range", keyRange{Key: []byte(s.termKey())}, new(rangeResponse))
	if refusal, ok := errors.AsType[*serverError](err); ok {
		p.learner = strings.Contains(refusal.Message, "learner")
		if refusal.final() {
			p.refused = err
		}
	}
	if p.quorum = err == nil; p.quorum {
		var list struct {
			Members []member `json:"members"`
		}
		if request("cluster/member/list", struct{}{}, &list) == nil {
			p.members = list.Members
		}
	}
	return p
}

// responded reports whether a request that returned err got a response from etcd, rather than from
// a proxy or none.
func responded(err error) bool {
	refusal, ok := errors.AsType[*serverError](err)
	return err == nil || ok && (refusal.final() || strings.HasPrefix(refusal.Message, "etcdserver:"))
}

// unlistedMembers tracks the members of etcd that are not among the configured endpoints.
type unlistedMembers struct {
	mu      sync.Mutex      // guards reached
	reached map[string]bool // by client URL: whether it has ever responded
}

// check returns the URLs that have responded before and do not respond now. It sends no token.
func (u *unlistedMembers) check(ctx context.Context, c *client) (down []string) {
	var group sync.WaitGroup
	u.mu.Lock()
	for address := range u.reached {
		group.Go(func() {
			_, err := c.read(ctx, address, "maintenance/status", "", []byte("{}"))
			u.mu.Lock()
			defer u.mu.Unlock()
			if responded(err) {
				u.reached[address] = true
			} else if u.reached[address] {
				down = append(down, address)
			}
		})
	}
	u.mu.Unlock()
	group.Wait()
	return down
}

// update adopts the member list that one of the probes has fetched, if any.
func (u *unlistedMembers) update(endpoints []string, probes []probe) {
	i := slices.IndexFunc(probes, func(p probe) bool { return p.members != nil })
	if i < 0 {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	reached := make(map[string]bool)
	for _, m := range probes[i].members {
		listed := slices.ContainsFunc(m.ClientURLs, func(address string) bool { return slices.Contains(endpoints, address) }) ||
			slices.ContainsFunc(probes, func(p probe) bool { return p.status.Header.MemberID == m.ID })
		if len(m.ClientURLs) == 0 || len(reached) == maxUnlisted {
			continue
		}
		// Behind a load balancer, a member answers at a configured endpoint only some of the time.
		if before := u.reached[m.ClientURLs[0]]; before || !listed {
			reached[m.ClientURLs[0]] = before
		}
	}
	u.reached = reached
}

// defaultQuota is etcd's default storage quota. Versions before 3.6 do not report theirs.
const defaultQuota = 2 << 30

// spaceWarning reports that etcd is running out of space, if it is. Etcd keeps every earlier
// value of a key until it is compacted, and a full etcd cannot elect a leader. Compaction is left
// to the operator, because other applications may need the earlier values.
func (m memberStatus) spaceWarning() diagnosis.Report {
	if strings.Contains(strings.Join(m.Errors, " "), "NOSPACE") {
		return diagnosis.NoFailover("etcd is full and rejects writes", "; compact it, defragment it, and disarm its alarm")
	}
	quota := cmp.Or(m.Quota, defaultQuota)
	if m.Used <= quota/2 || m.Used > quota { // the quota is not the default
		return diagnosis.Report{}
	}
	text := fmt.Sprintf("etcd has used more than half of its %s quota, and failover is not possible once it is full; compact it, and start it with --auto-compaction-retention=1h",
		plaintext.Size(int64(quota)))
	return diagnosis.Report{Text: text}
}
