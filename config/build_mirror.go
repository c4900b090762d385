package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// Bounds of a mirror's timeouts.
const (
	minTimeout = time.Second
	maxTimeout = 24 * time.Hour

	maxSpareAfter = 100 * 24 * time.Hour
	// maxPackTimeout is for a member's part of a pack, which may be large and slow.
	maxPackTimeout = 30 * 24 * time.Hour
)

// mirror reads a <raidstorage>. scope is the path beside which its state is kept.
func (b *builder) mirror(n *node, scope string) *Mirror {
	s := b.section(n)
	defer s.end()
	v := &Mirror{AutoRecover: true}
	b.backendKeys(s)
	b.stateDir(s, v, scope)
	read(s, "temp-dir", &v.TempDir, b.l.parsePlainPath)
	backends := s.sections(storageTypes()...)
	known := b.hasRun
	b.mirrorDepth, b.hasRun = b.mirrorDepth+1, hasRecord(v.StateDir)
	defer func() { b.mirrorDepth, b.hasRun = b.mirrorDepth-1, known }()
	for _, m := range backends {
		if m.name == "" {
			s.fault(m.pos, "a backend of a <raidstorage> must have a name, as in <%s 1>", m.typ)
		}
		if !b.checkExportable(m) {
			continue
		}
		v.Members = append(v.Members, b.storage(m, v.StateDir))
	}
	full := 0
	for _, m := range v.Members {
		if m.Role == raidstorage.RoleFull {
			full++
		}
	}
	b.checkBackends(v)
	if len(backends) == 0 {
		s.fault(n.pos, "%s has no backends; add sections such as <filestorage 1>", s.title())
	}
	if len(v.Members) > 0 && full == 0 {
		s.fault(n.pos, "%s has no backend with the role full", s.title())
	}
	high := int64(max(full, 1))
	s.integer("write-quorum", &v.WriteQuorum, 1, high)
	s.integer("start-quorum", &v.StartQuorum, 1, high)
	read(s, "read-policy", &v.ReadPolicy, parseReadPolicy)
	s.boolean("auto-recover", &v.AutoRecover)
	s.duration("spare-after", &v.SpareAfter, parseInterval, minTimeout, maxSpareAfter)
	catchUp(s, &v.CatchUp)
	scrub(s, &v.Scrub)
	b.timeouts(s, &v.Timeouts)
	s.duration("pack-timeout", &v.Timeouts.Pack, parseInterval, minTimeout, maxPackTimeout)
	s.bytes("pack-compare-rate", &v.CompareBytesPerSecond, 0, math.MaxInt64)
	b.alerts(s, v)
	var readOnly bool
	if pos, _ := s.boolean("read-only", &readOnly); readOnly {
		s.fault(pos, "read-only: a mirror is always writable; put read-only into <zeo>")
	}
	s.ignore("cluster-mode", "only one server runs a mirror at a time", nil)
	s.ignore("fail-mode", "start-quorum and write-quorum determine when a mirror stops", nil)
	s.ignore("blob-dir", "each backend stores its own blobs", nil)
	s.ignore("shared-blob-dir", "each backend stores its own blobs", isBool)
	return v
}

// alerts reads what an operator is told of.
func (b *builder) alerts(s *section, v *Mirror) {
	if b.mirrorDepth > 1 {
		for _, key := range []string{"free-space-warning", "on-event"} {
			s.ignore(key, "it applies only to the outermost mirror", nil)
		}
		return
	}
	var late error // its disk may be that of a member
	pos, _ := read(s, "on-event", &v.OnEvent, func(text string) (string, error) {
		path, err := b.l.parseProgram(text)
		if err != nil {
			if path, late = b.l.parsePath(text); late != nil {
				return b.l.expandHome(text), nil
			}
		}
		return path, err
	})
	if late != nil {
		b.warnings.add(pos, fmt.Sprintf("on-event: %v", late), "")
	}
	const off = -1
	read(s, "free-space-warning", &v.LeastFree, func(text string) (int64, error) {
		if lower(text) == "off" {
			return off, nil
		}
		n, err := parseBytes(text)
		if err != nil || n <= 0 {
			return 0, fmt.Errorf("%s is neither a size, such as 10GB, nor off", quote(text))
		}
		return n, nil
	})
}

// parseProgram takes the path of a program, or its name if it is one of the PATH.
func (l *loader) parseProgram(text string) (string, error) {
	path, err := exec.LookPath(l.expandHome(text))
	switch {
	case errors.Is(err, fs.ErrPermission):
		return "", fmt.Errorf("%s is not executable; run: chmod +x %s", quote(text), plaintext.Typed(l.expandHome(text)))
	case err != nil && strings.ContainsAny(text, " \t"):
		return "", fmt.Errorf("program %s not found; arguments are not supported, so put the command into a script", quote(text))
	case err != nil && !errors.Is(err, exec.ErrDot):
		return "", fmt.Errorf("program %s not found; specify its path", quote(text))
	}
	return filepath.Abs(path)
}

// backendKeys reads what a member is to its mirror.
func (b *builder) backendKeys(s *section) {
	v := b.current
	if b.mirrorDepth == 0 {
		return // these keys are of members only
	}
	b.backendHost(s)
	read(s, "role", &v.Role, func(text string) (role raidstorage.Role, err error) {
		if err = role.UnmarshalText([]byte(lower(text))); err != nil {
			err = fmt.Errorf("%s is not a role; %s", quote(text), suggest(text, []string{"full", "async", "spare"}))
		}
		return role, err
	})
	s.bytes("bandwidth", &v.Bandwidth, 0, math.MaxInt64)
	if v.Bandwidth > 0 && v.Role != raidstorage.RoleAsync {
		s.fault(s.pos, "bandwidth: applies only to backends with role async")
	}
}

// Bounds of catching up. A ratio near 1 hardly ever ends a recovery, a great one lets
// nothing be committed.
const (
	minCatchUpRatio = 1.01
	maxCatchUpRatio = 1000
	minCatchUpDelay = time.Millisecond
)

// catchUp reads how commits are slowed for a recovery. The ratio off turns it off.
func catchUp(s *section, v *raidstorage.CatchUp) {
	read(s, "catch-up-ratio", &v.Ratio, func(text string) (float64, error) {
		if lower(text) == "off" {
			v.Off = true
			return 0, nil
		}
		ratio, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return 0, fmt.Errorf("%s is neither a number nor off", quote(text))
		}
		if !(ratio >= minCatchUpRatio && ratio <= maxCatchUpRatio) {
			return 0, fmt.Errorf("%v is not between %v and %v", ratio, minCatchUpRatio, maxCatchUpRatio)
		}
		return ratio, nil
	})
	s.duration("catch-up-max-delay", &v.MaxDelay, parseInterval, minCatchUpDelay, maxTimeout)
}

// Bounds of the scrub.
const (
	minScrubInterval = time.Minute
	maxScrubInterval = 3650 * 24 * time.Hour
	minScrubRate     = 1 << 10
	maxScrubRate     = 1 << 40
)

// scrub reads how the members are compared in the background. The interval off, or none,
// turns it off.
func scrub(s *section, v *raidstorage.Scrub) {
	s.duration("scrub-interval", &v.Interval, func(text string) (time.Duration, error) {
		if lower(text) == "off" {
			return 0, nil
		}
		d, err := parseInterval(text)
		if err == nil && d < minScrubInterval {
			err = fmt.Errorf("%v is too short; use at least %v, or off", d, minScrubInterval)
		}
		return d, err
	}, 0, maxScrubInterval)
	s.bytes("scrub-rate", &v.BytesPerSecond, minScrubRate, maxScrubRate)
	s.boolean("scrub-repair", &v.Repair)
}

// timeouts reads the keys of our own, and gocept.zeoraid's timeout for all of them.
func (b *builder) timeouts(s *section, v *raidstorage.Timeouts) {
	var all time.Duration
	s.duration("timeout", &all, parseInterval, minTimeout, maxTimeout)
	*v = raidstorage.Timeouts{Open: all, Vote: all, Finish: all, Read: all}
	for _, k := range []struct {
		key   string
		field *time.Duration
	}{
		{"open-timeout", &v.Open}, {"vote-timeout", &v.Vote}, {"finish-timeout", &v.Finish}, {"read-timeout", &v.Read},
	} {
		s.duration(k.key, k.field, parseInterval, minTimeout, maxTimeout)
	}
	if v.Open == 0 && b.config.Cluster != nil {
		v.Open = leaderOpenTimeout
	}
}

// checkBackends refuses what a mirror cannot be made of.
func (b *builder) checkBackends(v *Mirror) {
	keep, drop := "", "" // members with pack-gc off, and on
	for _, m := range v.Members {
		fault := func(format string, args ...any) { b.l.faults.add(m.Pos, fmt.Sprintf(format, args...), "") }
		gc := true
		switch k := m.Kind.(type) {
		case *FileStorage:
			if k.ReadOnly {
				fault("backend %s: read-only is on, but a backend must be writable", quote(m.Name))
			}
			gc = k.PackGC
		case *ZEOClient:
			if k.ReadOnly || k.ReadOnlyFallback {
				fault("backend %s: read-only or read-only-fallback is on, but a backend must be writable", quote(m.Name))
			}
			continue // what its server does is not known
		}
		if gc {
			drop = cmp.Or(drop, m.Name)
		} else {
			keep = cmp.Or(keep, m.Name)
		}
		// A mirror decides once for all members what is garbage.
		if keep != "" && drop != "" {
			fault("backend %s: pack-gc is off for %s and on for %s; it must be the same for all", quote(m.Name), quote(keep), quote(drop))
			return
		}
	}
}

// parsePlainPath takes a path that is made when it does not exist.
func (l *loader) parsePlainPath(text string) (string, error) { return l.expandHome(text), nil }

// endpoint is a storage of a ZEO server, as far as names tell.
type endpoint struct{ server, storage, host string }

// endpointOf takes all ways to say "this machine" for one.
func endpointOf(a Address, storage string) endpoint {
	if a.Path != "" {
		a.Path = absolute(a.Path)
	} else if slices.Contains([]string{"", "localhost", "127.0.0.1", "0.0.0.0", "::"}, strings.ToLower(a.Host)) {
		a.Host = "localhost"
	}
	return endpoint{server: a.String(), storage: storage}
}

// checkEndpoints refuses what a copied line makes of a mirror: members that are one storage,
// which would count as two copies and wait for each other at the first vote, and one that is
// the server itself. members are those of the mirror around; nil: there is none.
func (b *builder) checkEndpoints(storages []Storage, backends map[endpoint]Pos) {
	for _, v := range storages {
		if m, ok := v.Kind.(*Mirror); ok {
			all := backends
			if all == nil { // another mirror may have the same storages
				all = make(map[endpoint]Pos)
			}
			b.checkEndpoints(m.Members, all)
			continue
		}
		client, ok := v.Kind.(*ZEOClient)
		if !ok {
			continue
		}
		for _, a := range client.Servers {
			if b.isOwnAddress(a) {
				b.l.faults.add(v.Pos, fmt.Sprintf("server: %s is this server's own address in <zeo>; specify the server that has the storage", quote(a.String())), "")
			}
		}
		if backends == nil || len(client.Servers) != 1 { // several may be those of one that moves
			continue
		}
		e := endpointOf(client.Servers[0], client.Storage)
		e.host = v.Host // which reaches it, and may call it localhost
		if first, duplicate := backends[e]; duplicate {
			b.l.faults.add(v.Pos, fmt.Sprintf("storage %s of the server %s is already a backend, in line %d; each backend must use a different server or storage",
				quote(e.storage), quote(e.server), first.Line), "")
			continue
		}
		backends[e] = v.Pos
	}
}

// isOwnAddress tells whether the server listens on an address.
func (b *builder) isOwnAddress(a Address) bool {
	return slices.ContainsFunc(b.config.Server.Addresses, func(own Address) bool {
		return (own.Path != "" || own.Port != 0) && endpointOf(own, "") == endpointOf(a, "")
	})
}
