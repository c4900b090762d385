package config

import (
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
)

// storageTypes returns the section types of storages, including those that are rejected with an
// explanation.
func storageTypes() []string {
	return []string{
		"filestorage", "raidstorage", "zeoclient", "clientstorage", "mappingstorage", "temporarystorage", "blobstorage",
		"demostorage", "serverzlibstorage", "zlibstorage", "fullstorage", "minimalstorage",
	}
}

// storage reads one storage. It may keep its state next to the path scope, which is the
// configuration file or the state directory of the enclosing mirror.
func (b *builder) storage(n *node, scope string) Storage {
	v := Storage{Name: n.name, Pos: n.pos}
	b.current = &v
	switch n.typ {
	case "filestorage":
		v.Kind = b.fileStorage(n, "")
	case "blobstorage":
		v.Kind = b.blobStorage(n)
	case "mappingstorage":
		s := b.section(n)
		b.backendKeys(s)
		s.ignore("name", "the section's name is used", nil)
		s.end()
		v.Kind = &MemStorage{}
	case "temporarystorage":
		v.Kind = b.temporaryStorage(n)
	case "zeoclient", "clientstorage":
		v.Kind = b.client(n)
	case "raidstorage":
		v.Kind = b.mirror(n, scope)
	case "demostorage":
		v.Kind = b.demoStorage(n, scope)
	case "serverzlibstorage":
		v.Kind = b.zlibStorage(n, scope)
	case "zlibstorage":
		b.l.faults.add(n.pos, "<zlibstorage> belongs in the client configuration; wrap each client's <zeoclient> in it, so that clients can read the records this server "+
			"has compressed so far, and use <serverzlibstorage> here", "")
	default:
		b.l.faults.add(n.pos, fmt.Sprintf("<%s> is not supported: Berkeley DB storages are obsolete", n.typ),
			"copy the database into a <filestorage> with zodbconvert")
	}
	return v
}

// fileStorage reads a <filestorage>. blobDir comes from an enclosing <blobstorage>, if any.
func (b *builder) fileStorage(n *node, blobDir string) *FileStorage {
	s := b.section(n)
	defer s.end()
	v := &FileStorage{BlobDir: blobDir, PackGC: true, PackKeepOld: true}
	b.backendKeys(s)
	s.require("path")
	readPath := b.storagePath
	if b.createDir(s, v) {
		readPath = func(s *section, key string, field *string) (Pos, bool) {
			return read(s, key, field, b.l.parsePlainPath)
		}
	}
	if pos, ok := readPath(s, "path", &v.Path); ok {
		if v.Path == "" {
			s.fault(pos, "path: the value is empty")
		}
		b.requireAbsolute(s, "path")
		b.claim(pos, v.Path, "the file")
	}
	if pos, ok := readPath(s, "blob-dir", &v.BlobDir); ok {
		if blobDir != "" {
			s.fault(pos, "blob-dir: the enclosing <blobstorage> already sets it")
		}
		b.requireAbsolute(s, "blob-dir")
		b.claim(pos, v.BlobDir, blobDirectory)
	}
	var create bool
	if pos, _ := s.boolean("create", &create); create {
		s.fault(pos, "create: true would delete the database at each start; remove the key: a missing file is created automatically")
	}
	s.boolean("read-only", &v.ReadOnly)
	s.reject("quota", "file size limits are not supported; remove the key")
	s.ignore("packer", "the built-in packer is always used", nil)
	_, hasPackGC := s.boolean("pack-gc", &v.PackGC)
	v.PackGCSet = hasPackGC && v.PackGC && b.mirrorDepth == 0
	s.boolean("pack-keep-old", &v.PackKeepOld)
	return v
}

// storagePath reads a path of a file storage. The directory of a backend may be missing because its
// disk is not mounted; the mirror then starts without that backend if it can.
func (b *builder) storagePath(s *section, key string, field *string) (Pos, bool) {
	if b.mirrorDepth == 0 {
		return s.path(key, field)
	}
	return b.optionalDirPath(s, key, field)
}

// optionalDirPath reads a path, and only warns if its directory is missing.
func (b *builder) optionalDirPath(s *section, key string, field *string) (Pos, bool) {
	pos, ok := read(s, key, field, b.l.parsePlainPath)
	if ok && !b.onOtherHost() && !b.l.terse {
		path := *field
		if err := b.l.prober.Probe(path); err != nil {
			b.warnings.add(pos, key+": "+err.Error(), "")
			return pos, ok
		}
		problem, err := tempdir.Call(b.l.disks, path, func() (string, error) {
			if _, err := b.l.parsePath(path); err != nil {
				return err.Error(), nil // composing the text reads directories too
			}
			return "", nil
		}, nil)
		if err != nil {
			problem = err.Error()
		}
		if problem != "" {
			b.warnings.add(pos, key+": "+problem, "")
		}
	}
	return pos, ok
}

// blobStorage reads a <blobstorage>, the legacy wrapper that adds blobs to a storage.
func (b *builder) blobStorage(n *node) Kind {
	s := b.section(n)
	defer s.end()
	var dir string
	s.require("blob-dir")
	if pos, ok := read(s, "blob-dir", &dir, b.l.parsePlainPath); ok {
		if dir == "" {
			s.fault(pos, "blob-dir: the value is empty")
		}
		b.claim(pos, dir, blobDirectory)
	}
	base := s.only(storageTypes()...)
	switch {
	case base == nil:
		s.fault(n.pos, "%s needs a <filestorage> in it", s.title())
	case base.typ == "filestorage":
		return b.fileStorage(base, dir)
	case base.typ == "mappingstorage", base.typ == "temporarystorage": // blobs on disk would outlive their objects
		b.warnings.add(n.pos, s.title()+" has no effect: the storage in it keeps blobs in memory, too", "")
		return b.wrapped(base, "")
	case base.typ == "raidstorage":
		s.fault(base.pos, "%s cannot wrap a <raidstorage>; give each backend a blob-dir", s.title())
	default:
		s.fault(base.pos, "only a <filestorage> can be in %s, not <%s>; remove the wrapper, and set blob-dir in the <filestorage> itself", s.title(), base.typ)
	}
	return nil
}

// demoStorage reads a <demostorage>. It supports only an empty base, with which the changes storage
// holds all data.
func (b *builder) demoStorage(n *node, scope string) Kind {
	s := b.section(n)
	defer s.end()
	s.ignore("name", "the section's name is used", nil)
	var changes *node
	for _, part := range s.sections(storageTypes()...) {
		switch {
		case part.name == "changes":
			changes = part
		case part.typ != "mappingstorage":
			s.fault(part.pos, "%s: a base with data is not supported: copy the database, and serve the copy instead of %[1]s", s.title())
			return nil
		}
	}
	if changes == nil {
		return &MemStorage{}
	}
	return b.wrapped(changes, scope)
}

// zlibStorage reads a <serverzlibstorage>, which lets a Python server read records that clients
// have compressed. This server always can, so only the wrapped storage matters.
func (b *builder) zlibStorage(n *node, scope string) Kind {
	s := b.section(n)
	defer s.end()
	s.ignore("compress", "compression is done by the clients", nil)
	base := s.only(storageTypes()...)
	if base == nil {
		s.fault(n.pos, "%s needs a storage in it", s.title())
		return nil
	}
	return b.wrapped(base, scope)
}

// wrapped reads a storage that takes the place of its wrapper, including its role in a mirror.
func (b *builder) wrapped(n *node, scope string) Kind {
	outer := b.current
	v := b.storage(n, scope)
	outer.Role, outer.Bandwidth = v.Role, v.Bandwidth
	b.current = outer
	return v.Kind
}

// adviceFor is pathAdvice for a path of the current storage. It has none if the disk hangs.
func (b *builder) adviceFor(path string) string {
	if b.onOtherHost() || b.hasRun && b.l.terse {
		return ""
	}
	advice, _ := tempdir.Call(b.l.disks, path, func() (string, error) { return pathAdvice(path), nil }, nil)
	return advice
}

// claim registers the path of a storage, and reports it if it looks mistyped or another storage
// uses it.
func (b *builder) claim(pos Pos, path, what string) {
	if path == "" {
		return
	}
	b.relative = b.relative || !filepath.IsAbs(path)
	if advice := b.adviceFor(path); advice != "" {
		text := suspiciousPathMessage(path, advice)
		if !b.hasRun {
			b.l.faults.add(pos, text, "")
			return
		}
		b.warnings.add(pos, text, "") // the path may exist on an unmounted disk that the mirror can start without
	}
	path = absolute(path)
	place := path
	if b.config.Cluster != nil && b.mirrorDepth > 0 {
		place = b.current.Host + ":" + path // each host has its own disks
	}
	if first, ok := b.claims[place]; ok {
		b.l.faults.add(pos, fmt.Sprintf("%s %s is already used in line %d", what, quote(path), first.Line), sharingHint(what))
		return
	}
	b.claims[place] = pos
}

const blobDirectory = "the blob directory"

// sharingHint returns the remedy for two storages that share what.
func sharingHint(what string) string {
	if what != blobDirectory {
		return "give each storage its own"
	}
	return "a pack of one storage would delete the blobs of the other, so give each a directory of its own: " +
		"stop the server, copy the directory with cp -a, and name the copy here and in this storage's clients with shared-blob-dir"
}

// client reads ZODB's <zeoclient> or ZEO's <clientstorage>. It accepts the keys of both.
func (b *builder) client(n *node) *ZEOClient {
	s := b.section(n)
	defer s.end()
	v := &ZEOClient{Storage: "1", Wait: true, WaitTimeout: 30 * time.Second, CacheBytes: 20 << 20}
	b.backendKeys(s)
	s.require("server")
	for _, e := range s.all("server") {
		if e.bad {
			continue
		}
		a, err := parseAddress(e.value, "127.0.0.1")
		if err == nil && a.Path == "" && a.Port == 0 {
			err = fmt.Errorf("%s has no port; write it as HOST:PORT, with the port that the server listens on", quote(e.value))
		}
		if err != nil {
			s.fault(e.pos, "server: %v", err)
			continue
		}
		v.Servers = append(v.Servers, a)
	}
	if pos, ok := s.text("storage", &v.Storage); ok && v.Storage == "" {
		s.fault(pos, "storage: the value is empty")
	}
	s.bytes("cache-size", &v.CacheBytes, 0, math.MaxInt64)
	s.boolean("wait", &v.Wait)
	s.duration("wait-timeout", &v.WaitTimeout, parseInterval, 0, maxDuration)
	s.boolean("read-only", &v.ReadOnly)
	pos, _ := s.boolean("read-only-fallback", &v.ReadOnlyFallback)
	if v.ReadOnly && v.ReadOnlyFallback {
		s.fault(pos, "read-only-fallback: read-only is also on; choose one")
	}
	s.text("client-label", &v.Label)
	packGC := true
	s.boolean("pack-gc", &packGC)
	v.NoPackGC = !packGC
	var shared bool
	if pos, _ := s.boolean("shared-blob-dir", &shared); shared {
		if _, ok := b.storagePath(s, "blob-dir", &v.SharedBlobDir); !ok || v.SharedBlobDir == "" {
			s.fault(pos, "shared-blob-dir: blob-dir is missing; set it to the server's blob directory")
		}
	} else {
		s.ignore("blob-dir", "blobs are not cached on disk", nil)
	}
	b.clientIgnored(s)
	if n := s.only("ssl"); n != nil {
		v.TLS = b.tls(n, tlsClient)
		unix := slices.ContainsFunc(v.Servers, func(a Address) bool { return a.Path != "" })
		if unix && v.TLS.CheckHostname && v.TLS.ServerHostname == "" {
			s.fault(n.pos, "<ssl> needs the key server-hostname, because a Unix socket has no host name")
		}
	}
	return v
}

// clientIgnored accepts the keys of ZEO clients that have no effect.
func (b *builder) clientIgnored(s *section) {
	s.ignore("name", "the section's name is used", nil)
	for _, key := range []string{"client", "var", "cache-path"} {
		s.ignore(key, "the cache is in memory", nil)
	}
	s.ignore("blob-cache-size", "blobs are not cached", isBytes)
	s.ignore("blob-cache-size-check", "blobs are not cached", isInt)
	for _, key := range []string{"min-disconnect-poll", "max-disconnect-poll"} {
		s.ignore(key, "the reconnect intervals are fixed", isInt)
	}
	for _, key := range []string{"username", "password", "realm"} {
		s.ignore(key, "ZEO 5 and later have no password authentication; use <ssl>", nil)
	}
	s.ignore("drop-cache-rather-verify", "the cache is always verified", isBool)
	s.ignore("server-sync", "invalidations are always waited for", isBool)
}

// parseReadPolicy parses the names that the log and the documentation use.
func parseReadPolicy(text string) (raidstorage.ReadPolicy, error) {
	words := []string{
		raidstorage.RoundRobin:   "round-robin",
		raidstorage.LeastLatency: "least-latency",
		raidstorage.PrimaryFirst: "primary-first",
	}
	if i := slices.Index(words, lower(text)); i >= 0 {
		return raidstorage.ReadPolicy(i), nil
	}
	return 0, fmt.Errorf("%s is not a read policy; %s", quote(text), suggest(text, words))
}
