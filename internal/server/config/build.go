package config

import (
	"cmp"
	"fmt"
	"io/fs"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
)

// builder converts the parsed sections to a Config.
type builder struct {
	l           *loader
	warnings    faults
	config      *Config
	claims      map[string]Pos // directories and files that only one storage may use
	mirrored    bool           // whether there is a <raidstorage>
	mirrorDepth int            // number of <raidstorage> sections around the current section
	relative    bool           // whether a claimed path is relative to the working directory
	current     *Storage       // the storage that is being read
	enclosing   *Mirror        // the mirror whose backends are being read
	hasRun      bool           // whether the enclosing <raidstorage> has a membership record

	variableAddresses []Address // those in <zeo> that refer to the environment
	ownAddressOnly    bool      // the key of <cluster>, which applies to <zeo> and <admin>
}

// build reads the whole file.
func (b *builder) build(root *node) {
	c, s := b.config, b.section(root)
	b.mirrored = slices.ContainsFunc(root.subs, func(n *node) bool { return n.typ == "raidstorage" })
	if !slices.ContainsFunc(root.subs, func(n *node) bool { return n.typ == "runner" && n.first("user").value != "" }) {
		b.l.prober = nil
	}
	zeo := s.only("zeo")
	if zeo != nil {
		c.Server = b.server(zeo)
	} else {
		s.fault(root.pos, "the <zeo> section is missing; add one with the address to listen on")
	}
	cluster := s.only("cluster")
	if cluster != nil {
		c.Cluster = b.cluster(cluster)
		if zeo != nil && zeo.first(queueKey).key == "" {
			c.Server.InvalidationQueueSize = clusterQueueSize
		}
		c.SharedAddress = b.sharedAddress()
	}
	b.clientCertificates(zeo)
	storages := s.sections(storageTypes()...)
	for _, n := range storages {
		c.Storages = append(c.Storages, b.storage(n, c.Path))
	}
	b.nameUnnamed()
	for _, n := range s.sections("site") {
		c.Sites = append(c.Sites, b.site(n))
	}
	for _, f := range c.siteFaults() {
		b.l.faults.add(f.Pos, f.Message, f.Hint)
	}
	limitDefaultCaches(c.Storages)
	b.checkCluster(cluster)
	b.checkEndpoints(c.Storages, nil)
	b.checkBackups()
	if n := s.only("eventlog"); n != nil {
		c.Log = b.log(n)
	}
	if n := s.only("runner"); n != nil {
		if c.Runner = b.runner(n); c.Runner.Umask != nil {
			useUmask(c.Storages)
		}
	}
	if n := s.only("admin"); n != nil {
		c.Admin = b.admin(n)
	}
	if b.ownAddressOnly {
		c.Server.OwnAddressIn = c.Cluster
		c.Admin.OwnAddressIn = c.Cluster
	}
	// An unknown section may be a mistyped storage; end reports it.
	unknown := slices.ContainsFunc(root.subs, func(n *node) bool { return !s.taken[n] })
	if len(storages) == 0 && !unknown {
		s.fault(root.pos, "there is no storage to serve; add a section such as <filestorage> or <raidstorage>")
	}
	s.end()
	b.checkStateKept(cluster)
}

// nameUnnamed gives a storage without a name the name "1", as ZEO does.
func (b *builder) nameUnnamed() {
	all := b.config.Storages
	for i := range all {
		if all[i].Name != "" {
			continue
		}
		all[i].Name = "1"
		for j := range all {
			if j != i && all[j].Name == "1" {
				b.l.faults.add(all[i].Pos, "a storage without a name is named 1, but another storage already has that name", "")
				return
			}
		}
	}
}

// queueKey is the key whose default depends on whether there is a cluster.
const queueKey = "invalidation-queue-size"

// minMessageSize exceeds the size of any ordinary ZODB record.
const minMessageSize = 1 << 20

func (b *builder) server(n *node) Server {
	s := b.section(n)
	defer s.end()
	v := Server{InvalidationQueueSize: defaultQueueSize}
	s.require("address")
	for _, e := range s.all("address") { // ZEO accepts only one
		if e.bad {
			continue
		}
		a, err := parseAddress(e.value, "")
		if err != nil {
			s.fault(e.pos, "address: %v", err)
			continue
		}
		if a.Path == "" && a.Port == 0 && !hasPort(e.value) {
			b.warnings.add(e.pos, fmt.Sprintf("address: %s has no port, so the port changes at each start; write it as HOST:PORT", quote(e.value)), "")
		}
		v.Addresses = append(v.Addresses, a)
		if b.l.faults.secret[e.pos] {
			b.variableAddresses = append(b.variableAddresses, a)
		}
	}
	s.boolean("read-only", &v.ReadOnly)
	if pos := s.integer(queueKey, &v.InvalidationQueueSize, 0, 10_000_000); v.InvalidationQueueSize == 0 {
		// ZEO accepts 0, and then fails at the first commit.
		v.InvalidationQueueSize = defaultQueueSize
		b.warnings.add(pos, "invalidation-queue-size has no effect: 0 would disable the queue, which clients need; the default is used", "")
	}
	s.duration("invalidation-age", &v.InvalidationAge, parseAge, 0, maxDuration)
	if pos, given := s.duration("transaction-timeout", &v.TransactionTimeout, parseInterval, 0, maxDuration); given && v.TransactionTimeout == 0 {
		// ZEO accepts 0, and then disconnects every client that commits.
		b.warnings.add(pos, "transaction-timeout has no effect: 0 would abort every commit; no timeout is used", "")
	}
	// ZEO's default is off, because its server can import classes and resolve conflicts itself.
	// This server cannot, so it needs the clients to resolve conflicts, such as those on the
	// counter of a BTree.
	v.ClientConflictResolution = true
	s.boolean("client-conflict-resolution", &v.ClientConflictResolution)
	if _, given := s.boolean("msgpack", &v.Msgpack); !given {
		env, _ := b.l.getenv("ZEO_MSGPACK") // any non-empty value, as in ZEO
		v.Msgpack = env != ""
	}
	if b.mirrored { // it may be on the disk of a backend that the mirror can start without
		b.optionalDirPath(s, "pid-filename", &v.PIDFile)
	} else {
		read(s, "pid-filename", &v.PIDFile, b.l.unlessHung(b.l.parsePath))
	}
	s.bytes("max-message-size", &v.MaxMessageBytes, minMessageSize, 4<<30)
	v.MaxMessageBytes = min(v.MaxMessageBytes, math.MaxUint32) // the protocol's limit is one byte less than 4 GiB
	s.integer("max-connections", &v.MaxConnections, 1, math.MaxInt32)
	s.bytes("client-memory", &v.ClientMemoryBytes, minMessageSize, math.MaxInt64)
	readOnlyPack := true
	s.boolean("read-only-pack", &readOnlyPack)
	v.RefuseReadOnlyPack = !readOnlyPack
	readAhead := true
	s.boolean("read-ahead", &readAhead)
	v.DisableReadAhead = !readAhead
	s.boolean("allow-python2-data", &v.AllowPython2Data)
	s.boolean("early-votes", &v.EarlyVotes)
	s.ignore("monitor-address", "the monitor server no longer exists; use <admin>", func(text string) error {
		_, err := parseAddress(text, "")
		return err
	})
	for _, key := range []string{"authentication-protocol", "authentication-database", "authentication-realm"} {
		s.reject(key, "ZEO 5 and later have no password authentication; use <ssl>")
	}
	if n := s.only("ssl"); n != nil {
		v.TLS = b.tls(n, mutualServer)
	}
	s.boolean(clientCertificatesKey, &v.ClientCertificates)
	return v
}

// tlsEnd is the end of a connection that an <ssl> section configures.
type tlsEnd int

const (
	tlsClient    tlsEnd = iota
	mutualServer        // requires client certificates
	adminServer         // may require them
)

// tls reads the <ssl> of a server or of a client.
func (b *builder) tls(n *node, end tlsEnd) *TLS {
	server := end == mutualServer
	s := b.section(n)
	defer s.end()
	v, before := &TLS{CheckHostname: end == tlsClient}, len(b.l.faults.all)
	s.require("certificate")
	s.path("certificate", &v.Certificate)
	s.path("key", &v.Key)
	s.reject("password-function", "Python functions are not supported; store the key without a password")
	if server {
		s.require("authenticate")
	} else if end == tlsClient {
		s.boolean("check-hostname", &v.CheckHostname)
		s.text("server-hostname", &v.ServerHostname)
	}
	pos, given := s.path("authenticate", &v.Authenticate)
	if given && slices.Contains([]string{"DYNAMIC", "SIGNED", "-"}, v.Authenticate) {
		s.fault(pos, "authenticate: %s is not supported; name a file or directory of certificates", v.Authenticate)
	}
	if len(b.l.faults.all) == before { // check the files' contents now, as ZEO does
		if _, err := v.config(server); err != nil {
			message := err.Error()
			for _, e := range s.keys {
				if b.l.faults.secret[e.pos] && e.value != "" {
					message = strings.ReplaceAll(message, e.value, "the "+e.key)
				}
			}
			s.fault(n.pos, "%s: %s", s.title(), message)
		} else {
			b.checkPrivate(s.pos, s.title()+": the private key", cmp.Or(v.Key, v.Certificate))
		}
	}
	return v
}

// inspectOptional looks at a path that the databases do not need, and waits only briefly for its disk.
func inspectOptional[T any](l *loader, path string, inspect func() (T, error)) (none T, _ error) {
	if err := l.prober.Probe(path); err != nil {
		return none, err
	}
	return tempdir.Optional(l.disks, path, inspect)
}

// unlessHung returns a parser for a path that the databases do not need. If the disk hangs, it accepts the
// path unchecked.
func (l *loader) unlessHung(parse func(string) (string, error)) func(string) (string, error) {
	return func(text string) (string, error) {
		path, err := inspectOptional(l, l.expandHome(text), func() (string, error) { return parse(text) })
		if isHung(err) {
			return l.parsePlainPath(text)
		}
		return path, err
	}
}

// checkPrivate warns if every user can read the secret at path, with which they could impersonate
// its owner or read its data.
func (b *builder) checkPrivate(pos Pos, what, path string) {
	info, err := inspectOptional(b.l, path, func() (os.FileInfo, error) { return os.Stat(path) })
	if err == nil && info.Mode()&0o004 != 0 {
		b.warnings.add(pos, fmt.Sprintf("%s is world-readable; run: chmod o= %s", what, path), "")
	}
}

func (b *builder) admin(n *node) Admin {
	s := b.section(n)
	defer s.end()
	var v Admin
	var a Address
	s.require("address")
	if _, ok := read(s, "address", &a, parseAdminAddress); ok {
		v.Address = &a
	}
	read(s, "mode", &v.Mode, func(text string) (fs.FileMode, error) {
		mode, err := parseOctal(text)
		if err != nil || mode > 0o777 || mode&0o600 != 0o600 {
			return 0, fmt.Errorf("%s is not an octal mode from 600 to 777 that lets the owner read and write", quote(text))
		}
		return mode, nil
	})
	s.path("token-file", &v.TokenFile)
	b.checkPrivate(s.pos, s.title()+": the token file", v.TokenFile)
	if n := s.only("ssl"); n != nil {
		v.TLS = b.tls(n, adminServer)
		if a.Path != "" {
			s.fault(n.pos, "<ssl>: a Unix socket has no use for TLS; remove the section, or give address a port")
		}
	}
	return v
}

// useUmask sets UseUmask for all mirrors and file storages, including backends.
func useUmask(storages []Storage) {
	for _, v := range storages {
		switch k := v.Kind.(type) {
		case *FileStorage:
			k.UseUmask = true
		case *Mirror:
			k.UseUmask = true
			useUmask(k.Members)
		}
	}
}

// runner reads zdaemon's section. Only user and umask have an effect, because a service manager
// starts the server. Paths are not checked, since the programs need not be installed.
func (b *builder) runner(n *node) Runner {
	s := b.section(n)
	defer s.end()
	var v Runner
	s.text("user", &v.User)
	if e, ok := s.one("umask"); ok {
		if mode, err := parseOctal(e.value); err != nil || mode > 0o777 {
			b.warnings.add(e.pos, "umask has no effect: "+quote(e.value)+" is not an octal number up to 777", "")
		} else {
			v.Umask = &mode
		}
	}
	if e, ok := s.one("directory"); ok && b.relative {
		b.warnings.add(e.pos, "directory has no effect: relative paths are resolved against the server's working directory", "")
	}
	for _, key := range strings.Fields("program python zdrun socket-name exit-codes start-test-program logfile transcript prompt") {
		s.one(key)
	}
	for _, key := range strings.Fields("daemon forever hang-around default-to-interactive") {
		var ignored bool
		s.boolean(key, &ignored)
	}
	for _, key := range strings.Fields("backoff-limit start-timeout stop-timeout") {
		var ignored int
		s.integer(key, &ignored, 0, math.MaxInt32)
	}
	if log := s.only("eventlog", "logger"); log != nil {
		b.log(log)
	}
	b.warnings.add(n.pos, "<runner> has no effect except for user and umask: a service manager starts the server", "")
	return v
}

// parseOctal parses like Python's int(text, 8), but accepts no sign.
func parseOctal(text string) (fs.FileMode, error) {
	text = strings.TrimPrefix(lower(strip(text)), "0o")
	n, err := strconv.ParseUint(text, 8, 32)
	return fs.FileMode(n), err
}
