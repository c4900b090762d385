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
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

const maxTimeout = 24 * time.Hour

// mirror reads a <raidstorage>. Its default state directory is next to the path scope.
func (b *builder) mirror(n *node, scope string) *Mirror {
	s := b.section(n)
	defer s.end()
	v := &Mirror{AutoRecover: true}
	b.backendKeys(s)
	keys := v.keys(new(raidstorage.Config))
	keys[0].read(s) // state-dir: the backends depend on it, and the other keys on them
	b.stateDir(s, v, scope)
	backends := s.sections(storageTypes()...)
	known, outer := b.hasRun, b.enclosing
	b.mirrorDepth, b.hasRun, b.enclosing = b.mirrorDepth+1, hasRecord(v.StateDir), v
	defer func() { b.mirrorDepth, b.hasRun, b.enclosing = b.mirrorDepth-1, known, outer }()
	var hasPackGC []bool
	for _, m := range backends {
		if m.name == "" {
			s.fault(m.pos, "a backend of a <raidstorage> must have a name, as in <%s 1>", m.typ)
		}
		if !b.checkExportable(m) {
			continue
		}
		v.Members = append(v.Members, b.storage(m, v.StateDir))
		if backend := v.Members[len(v.Members)-1]; HasFile(backend) {
			nested, isNested := backend.Kind.(*Mirror)
			hasPackGC = append(hasPackGC, isNested && nested.PackGCSet || m.position("pack-gc") != m.pos)
		}
	}
	v.PackGCSet = len(hasPackGC) > 0 && !slices.Contains(hasPackGC, false)
	b.checkBackends(v)
	if len(backends) == 0 {
		s.fault(n.pos, "%s has no backends; add sections such as <filestorage 1>", s.title())
	}
	if len(v.Members) > 0 && CountFull(v.Members) == 0 {
		s.fault(n.pos, "%s has no backend with the role full", s.title())
	}
	for _, k := range keys[1:] {
		k.read(s)
	}
	if b.config.Cluster != nil {
		v.Timeouts.Open = cmp.Or(v.Timeouts.Open, leaderOpenTimeout)
	}
	v.Backups, v.PackSchedule = b.backups(s), b.checkSchedule(s, v.PackSchedule)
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

// CountFull counts the backends that quorums refer to.
func CountFull(backends []Storage) int {
	return len(slices.DeleteFunc(slices.Clone(backends), func(v Storage) bool { return v.Role != storage.RoleFull }))
}

func (m *Mirror) readQuorum(s *section, key string, field *int) {
	s.integer(key, field, 1, int64(max(CountFull(m.Members), 1)))
}

// readAllTimeouts reads gocept.zeoraid's key, which is the default for four timeouts.
func (m *Mirror) readAllTimeouts(s *section, key string, all *time.Duration) {
	s.duration(key, all, parseInterval, time.Second, maxTimeout)
	m.Timeouts = raidstorage.Timeouts{Open: *all, Vote: *all, Finish: *all, Read: *all}
}

func readPlainPath(s *section, key string, field *string) { read(s, key, field, s.l.parsePlainPath) }

// monitorKey ignores a key in a nested mirror, which has no monitor.
func monitorKey[T any](read reader[T]) reader[T] {
	return func(s *section, key string, field *T) {
		if s.b.mirrorDepth > 1 {
			s.ignore(key, "it applies only to the outermost mirror", nil)
		} else {
			read(s, key, field)
		}
	}
}

func readProgram(s *section, key string, field *string) {
	var missingDir error // the program may be on the disk of a backend that is not mounted yet
	pos, _ := read(s, key, field, func(text string) (string, error) {
		path, err := s.l.unlessHung(s.l.parseProgram)(text)
		if err != nil {
			if path, missingDir = s.l.unlessHung(s.l.parsePath)(text); missingDir != nil {
				return s.l.expandHome(text), nil
			}
		}
		return path, err
	})
	if missingDir != nil {
		s.b.warnings.add(pos, fmt.Sprintf("%s: %v", key, missingDir), "")
	}
}

// parseThreshold parses a size, or off as -1.
func parseThreshold(text string) (int64, error) {
	if lower(text) == "off" {
		return -1, nil
	}
	n, err := parseBytes(text)
	if err != nil || n <= 0 {
		return 0, fmt.Errorf("%s is neither a size, such as 10GB, nor off", quote(text))
	}
	return n, nil
}

// parseProgram returns the absolute path of a program that is given by path or found in $PATH.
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

// backendKeys reads the keys that every backend of a mirror accepts.
func (b *builder) backendKeys(s *section) {
	v := b.current
	if b.mirrorDepth == 0 {
		return // this storage is not a backend
	}
	b.backendHost(s)
	read(s, "role", &v.Role, func(text string) (role storage.Role, err error) {
		if err = role.UnmarshalText([]byte(lower(text))); err != nil {
			err = fmt.Errorf("%s is not a role; %s", quote(text), suggest(text, []string{"full", "async", "spare"}))
		}
		return role, err
	})
	read(s, "bandwidth", &v.Bandwidth, between(parseRate, 0, math.MaxInt64))
	if v.Bandwidth > 0 && v.Role != storage.RoleAsync {
		s.fault(s.pos, "bandwidth: applies only to backends with role async")
	}
}

// parseCatchUpRatio parses a ratio, or sets CatchUp.Off. With a ratio near 1, a resync hardly ever
// completes; with a very large one, commits stall.
func (m *Mirror) parseCatchUpRatio(text string) (float64, error) {
	if m.CatchUp.Off = lower(text) == "off"; m.CatchUp.Off {
		return 0, nil
	}
	ratio, err := between(func(s string) (float64, error) { return strconv.ParseFloat(s, 64) }, 1.01, 1000)(text)
	if _, malformed := errors.AsType[*strconv.NumError](err); malformed {
		err = fmt.Errorf("%s is neither a number nor off", quote(text))
	}
	return ratio, err
}

func (m *Mirror) parseScrubInterval(text string) (time.Duration, error) {
	if m.ScrubOff = lower(text) == "off"; m.ScrubOff {
		return 0, nil
	}
	d, err := parsePeriod(text)
	if err == nil && d < time.Minute {
		err = fmt.Errorf("%v is too short; use at least %v, or off", d, time.Minute)
	}
	return d, err
}

// checkBackends rejects read-only backends, and backends that differ in pack-gc.
func (b *builder) checkBackends(v *Mirror) {
	keep, drop := "", "" // the first backends with pack-gc off and on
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
			if !k.NoPackGC {
				continue // its server's pack-gc setting is unknown
			}
			gc = false
		}
		if gc {
			drop = cmp.Or(drop, m.Name)
		} else {
			keep = cmp.Or(keep, m.Name)
		}
		// A mirror determines garbage once for all backends.
		if keep != "" && drop != "" {
			fault("backend %s: pack-gc is off for %s and on for %s; it must be the same for all", quote(m.Name), quote(keep), quote(drop))
			return
		}
	}
}

// parsePlainPath parses a path without checking that its directory exists.
func (l *loader) parsePlainPath(text string) (string, error) { return l.expandHome(text), nil }

// endpoint identifies a storage on a ZEO server, as far as addresses can.
type endpoint struct{ server, storage, host string }

// endpointOf normalizes the various addresses of the local machine.
func endpointOf(a Address, storage string) endpoint {
	if a.Path != "" {
		a.Path = absolute(a.Path)
	} else if slices.Contains([]string{"", "localhost", "127.0.0.1", "0.0.0.0", "::"}, strings.ToLower(a.Host)) {
		a.Host = "localhost"
	}
	return endpoint{server: a.String(), storage: storage}
}

// checkEndpoints rejects two copy-and-paste mistakes: a client that connects to this server itself,
// and two backends that are the same storage. Those would count as two replicas, and deadlock at
// the first vote. backends holds the endpoints of the enclosing mirror, and is nil outside a
// mirror.
func (b *builder) checkEndpoints(storages []Storage, backends map[endpoint]Pos) {
	for _, v := range storages {
		if m, ok := v.Kind.(*Mirror); ok {
			all := backends
			if all == nil { // different mirrors may use the same storage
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
		if backends == nil || len(client.Servers) != 1 { // several addresses may belong to a server that fails over
			continue
		}
		e := endpointOf(client.Servers[0], client.Storage)
		e.host = v.Host // "localhost" is a different machine on each host
		if first, duplicate := backends[e]; duplicate {
			b.l.faults.add(v.Pos, fmt.Sprintf("storage %s of the server %s is already a backend, in line %d; each backend must use a different server or storage",
				quote(e.storage), quote(e.server), first.Line), "")
			continue
		}
		backends[e] = v.Pos
	}
}

// isOwnAddress reports whether this server listens on a.
func (b *builder) isOwnAddress(a Address) bool {
	return slices.ContainsFunc(b.config.Server.Addresses, func(own Address) bool {
		return (own.Path != "" || own.Port != 0) && endpointOf(own, "") == endpointOf(a, "")
	})
}

// leaderOpenTimeout is the default of open-timeout in a cluster. It is short, so that the backend
// of a dead host does not delay a failover. The backend rejoins automatically later.
const leaderOpenTimeout = 2 * time.Second
