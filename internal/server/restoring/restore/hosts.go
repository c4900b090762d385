package restore

// The command asks each running host what it has, on the cluster port, in up to three rounds on one connection:
//
//	command  the requested time
//	host     a Host
//	command  the end of each chosen history, by mirror
//	host     the Host again, with Source.Discards
//	command  what the restore writes to its backends, if the Host has Horizons
//	host     a Host with only Shortage

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
	"github.com/zeoraid/raidstorage/internal/text/release"
	"github.com/zeoraid/raidstorage/storage"
)

// Question is the line for [remote.Ask], and the answer of a host that then calls [ServeSurvey].
const Question = "survey"

const (
	dialTimeout = 3 * time.Second
	// surveyTimeout allows for a host that must rebuild the index of a large file.
	surveyTimeout   = time.Hour
	maxSurveyLength = 16 << 20
	// maxRefillsLength allows for about 30 million blobs.
	maxRefillsLength = 1 << 30
)

// Host describes a running server. Hosts of different versions exchange it, so it may only gain fields.
type Host struct {
	Quorum bool   `json:"quorum,omitempty"` // it can read etcd
	Store  string `json:"store,omitempty"`  // the id of its embedded etcd, if it has one
	// Commits and Records are set by a host that has the mirrors open.
	Commits bool                 `json:"commits,omitempty"`
	Records map[string]Record    `json:"records,omitempty"`
	Sources map[string][]*Source `json:"sources,omitempty"` // by mirror
	// Horizons has the result of horizons, by mirror.
	Horizons map[string]map[string]storage.TID `json:"horizons,omitempty"`
	Shortage string                            `json:"shortage,omitempty"`
	// Halts describes how the mirrors ended in its last term.
	Halts map[string]*points.Halt `json:"halts,omitempty"`
	// Blockers names the mirrors that did not open in its last takeover, if that was recent.
	Blockers []string          `json:"blockers,omitempty"`
	Identity serverid.Identity `json:"identity,omitzero"`
}

// Record is what a restore needs of a membership record.
type Record struct {
	Mirror   string                    `json:"mirror"`
	InSync   []string                  `json:"in_sync"`
	Disabled []string                  `json:"disabled,omitempty"`
	Damaged  []string                  `json:"damaged,omitempty"`
	Last     struct{ TID storage.TID } `json:"last,omitzero"` // an acknowledged transaction
	// Halt is nil unless the mirror is one of several, and is known to commit no longer.
	Halt *points.Halt `json:"halt,omitempty"`
}

type surveyRequest struct {
	At    storage.TID `json:"at,omitempty"`
	Local bool        `json:"local,omitempty"` // the command reads this host's backends itself
}

// ServeSurvey answers a restore command on nc. describe returns all fields but Identity, Sources and Horizons. ServeSurvey
// ignores errors, because the command reports them.
func ServeSurvey(ctx context.Context, nc net.Conn, cfg *config.Config, describe func(context.Context) Host) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	in, out := json.NewDecoder(io.LimitReader(nc, maxSurveyLength)), json.NewEncoder(nc)
	var q surveyRequest
	if in.Decode(&q) != nil {
		return
	}
	me := describe(ctx)
	me.Identity = cfg.Identity()
	me.Sources = make(map[string][]*Source)
	me.Horizons = make(map[string]map[string]storage.TID)
	for _, v := range cfg.Here() {
		if m, ok := v.Kind.(*config.Mirror); ok && !q.Local {
			me.Sources[v.Name] = localSources(ctx, cfg, v.Name, m, q.At)
			me.Horizons[v.Name] = horizons(ctx, me.Sources[v.Name])
			for _, s := range me.Sources[v.Name] {
				defer s.close()
			}
		}
	}
	var ends map[string]storage.TID
	if out.Encode(me) != nil || in.Decode(&ends) != nil {
		return
	}
	for mirror, end := range ends {
		for _, s := range me.Sources[mirror] {
			if s.isLive() {
				s.countAfter(ctx, s.log, end)
			}
		}
	}
	var wanted refills
	if out.Encode(me) != nil || json.NewDecoder(io.LimitReader(nc, maxRefillsLength)).Decode(&wanted) != nil {
		return
	}
	if text, err := shortage(ctx, wanted, me.Sources); err == nil {
		_ = out.Encode(Host{Shortage: text})
	}
}

// peer is the command's connection to one host, which may be its own.
type peer struct {
	Host // valid if err is nil
	name string
	err  error
	conn net.Conn
	in   *json.Decoder
}

// holds reports whether the host has a backend of m.
func (p *peer) holds(m *Mirror) bool { return len(p.Sources[m.Name]) > 0 }

// checkMirrorsKnown refuses to restore a mirror that was added to the file after a host had started. That host would
// not report its backends, which may have the newest commits, and no leader could open the mirror.
func (p *Plan) checkMirrorsKnown(context.Context) error {
	const hint = "install this file on all hosts, stop all of them, start them again, and repeat the command; " +
		"if that mirror is lost, no site is served from then until it is restored"
	for _, m := range p.Mirrors {
		for _, v := range p.peers {
			_, isOpen := v.Records[m.Name]
			_, isSurveyed := v.Sources[m.Name]
			hasBackend := slices.ContainsFunc(m.members, func(b config.Storage) bool { return b.Host == v.name })
			leadsWithoutMirror := v.Records != nil && !isOpen
			hidesBackend := hasBackend && v.Sources != nil && !isSurveyed
			if p.covers(m) && (leadsWithoutMirror || hidesBackend) {
				return location.Refuse(hint, "host %s was started without mirror %s", v.name, m.Name)
			}
		}
	}
	return nil
}

// askHosts runs the first round with all hosts.
func askHosts(ctx context.Context, c *config.Cluster, at storage.TID) ([]*peer, error) {
	secure, err := config.DialTLS(c)()
	if err != nil {
		return nil, err
	}
	var peers []*peer
	var group sync.WaitGroup
	for _, v := range c.Hosts {
		p := &peer{name: v.Name}
		peers = append(peers, p)
		group.Go(func() {
			dial, cancel := context.WithTimeout(ctx, dialTimeout)
			defer cancel()
			address, answer := v.Address, ""
			if v.Name == c.Self && c.ListenAddress != nil { // not every machine reaches its advertised address
				address = *c.ListenAddress
				address.Port = cmp.Or(address.Port, v.Address.Port)
			}
			answer, p.conn, p.err = remote.Ask(dial, address.String(), forHost(secure, v), Question)
			if p.err == nil && answer != Question {
				p.err = new(release.TooOldError)
			}
			if p.err == nil {
				p.in = json.NewDecoder(io.LimitReader(p.conn, maxSurveyLength))
				p.err = p.exchange(ctx, surveyRequest{at, v.Name == c.Self})
			}
		})
	}
	group.Wait()
	for _, p := range peers {
		if errtype.Is[*release.TooOldError](p.err) { // it would not wait for a restore
			return peers, location.Refuse("upgrade or stop that host", "%v", &release.TooOldError{Host: "host " + p.name})
		}
	}
	return peers, nil
}

// forHost returns secure, which may be nil, with the name that the certificate of h must have.
func forHost(secure *tls.Config, h config.Host) *tls.Config {
	if secure != nil && secure.ServerName == "" {
		secure = secure.Clone()
		secure.ServerName = h.Address.Host
	}
	return secure
}

// exchange runs one round. Later rounds update the sources of the first round in place.
func (p *peer) exchange(ctx context.Context, request any) error {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { p.conn.Close() })()
	var reply Host
	if err := errors.Join(json.NewEncoder(p.conn).Encode(request), p.in.Decode(&reply)); err != nil {
		return err
	}
	if _, first := request.(surveyRequest); first {
		p.Host = reply
	}
	p.Shortage = reply.Shortage
	for mirror, sources := range p.Sources {
		for i, s := range sources[:min(len(sources), len(reply.Sources[mirror]))] {
			updated := reply.Sources[mirror][i]
			s.Host = p.name
			s.Discards = updated.Discards
			s.Forked = updated.Forked
		}
	}
	return nil
}

// lockedDir returns the state directory of a mirror that a server has locked, or "". It tries all mirrors, because the
// state directories of some may have been lost.
func (p *Plan) lockedDir() string {
	for _, m := range p.Mirrors {
		if isLocked(filepath.Join(m.here.StateDir, "lock"), syscall.Flock) {
			return m.here.StateDir
		}
	}
	return ""
}

// isLocked reports whether another process has locked the file at path. It asks for a shared lock, because NFS grants an
// exclusive lock only to a writer. Only a conflict counts: any other error would also keep a server from holding the lock.
// flock is [syscall.Flock]; tests replace it.
func isLocked(path string, flock func(fd, how int) error) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	for err = syscall.EINTR; errors.Is(err, syscall.EINTR); {
		err = flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB)
	}
	return errors.Is(err, syscall.EWOULDBLOCK)
}

// storedRecord returns the record of a standalone mirror, even while its server runs. It is empty if none can be
// read. It only guides the plan: the server checks the real one.
func storedRecord(stateDir string) Record {
	var file struct{ Record Record }
	for _, name := range []string{"membership.json", "acknowledged.json"} { // the checkpoint has a later Last
		text, err := statefile.ReadFile(filepath.Join(stateDir, name))
		if err != nil || json.Unmarshal(text, &file) != nil {
			break
		}
	}
	file.Record.Halt = decision.Dir(stateDir).Halt()
	return file.Record
}
