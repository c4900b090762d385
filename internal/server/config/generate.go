package config

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Setup describes the configuration that [Generate] writes.
type Setup struct {
	// Path is where the file will be saved. The state directory, the token and the secret are next to it.
	Path string
	// Dirs has a directory for each new backend. In a cluster, a single one applies to all hosts.
	Dirs []string
	// From is a ZEO server's configuration file, or empty. Its settings are kept, and each writable
	// file storage becomes the first backend of a mirror. From can also be a data file, or, with Hosts, the
	// file of a standalone mirror, whose backends then belong to the first host.
	From string
	// BlobDir is the blob directory of a data file in From. If it is empty, the database has no blobs.
	BlobDir string
	// Listen and Admin are the addresses for ZEO clients and of the admin API. Empty selects the
	// address in From, or a default.
	Listen, Admin string
	// Hosts lists the hosts of a cluster as NAME=ADDRESS, where the port is optional. Etcd lists the
	// URLs of an external etcd; without them, the hosts run their own. Both are empty for a standalone server.
	Hosts, Etcd []string
	// Witnesses lists further hosts in the same form. They have no backend, and only take part in the
	// quorum of the hosts' own etcd.
	Witnesses []string
}

// Generated is a new configuration, with what must exist before a server can use it.
type Generated struct {
	Text string
	// Private reports that Text holds values from the environment, which may be secrets.
	Private bool
	// Dirs lists the directories of the new backends by host. A standalone server is the host "". Hosts that
	// run their own etcd create their directories.
	Dirs map[string][]string
	// Hosts lists the names of the cluster's hosts, with the witnesses last.
	Hosts []string
	// TokenFile is the admin API token to create, or empty.
	TokenFile string
	// SecretFile is the cluster secret to create, or empty for a standalone server. If the hosts run their
	// own etcd, Text works in any directory that also holds the secret and the token.
	SecretFile string
	// LowQuorum reports that Text sets write-quorum 1, which is needed only until the backends are in sync.
	LowQuorum bool
	// Adopt reports that the first host has standalone mirrors, which it must hand over with "serve -adopt".
	Adopt bool
	// NoBlobs reports that From is a data file without a BlobDir.
	NoBlobs bool
}

// Generate returns a commented configuration for a mirror. It writes nothing. Use [Check] to validate
// the saved file.
func Generate(s Setup) (*Generated, error) {
	g := &generator{Setup: s, out: Generated{Dirs: make(map[string][]string)}, dir: filepath.Dir(absolute(s.Path)), old: &node{}}
	g.indent = "  "
	if root, part := buildoutPart(s.Path); part != "" && mayExist(filepath.Join(root, ".installed.cfg")) {
		return nil, fmt.Errorf("%s is in a directory that buildout deletes; choose one outside parts", quote(s.Path))
	}
	if err := errors.Join(g.parseHosts(), g.readSource()); err != nil {
		return nil, err
	}
	if err := g.assignDirs(); err != nil {
		return nil, err
	}
	g.findNeighbors()
	g.comment("Configuration of zeoraid. All keys: man zeoraid.conf, or docs/reference/configuration.md.")
	g.comment("After an edit, validate it with \"zeoraid check -config FILE\".")
	g.servers()
	if g.From == "" {
		g.mirror("1", nil)
	}
	for _, n := range g.old.subs {
		g.convert(n)
	}
	g.out.Text = g.text.String()
	return &g.out, g.err
}

// generator builds the text of a configuration.
type generator struct {
	Setup
	out       Generated
	dir       string          // of the new file
	addresses []Address       // of the hosts
	listeners []string        // the new addresses in <zeo> and <admin>
	old       *node           // the source, or an empty node
	files     map[Pos]Storage // its storages that are or become mirrors
	// neighbors has the configuration file that uses each resource; see findNeighbors.
	neighbors map[string]string
	// taken has the configuration file of the server that listens at each address.
	taken map[Address]string

	text   strings.Builder
	indent string // of one level
	depth  int
	err    error
}

var errOneBackend = errors.New("a mirror needs two backends; give a directory on each new disk")

// assignDirs makes Dirs absolute, with one entry for each new backend.
func (g *generator) assignDirs() error {
	existing := min(1, len(g.files))
	switch want := len(g.Hosts) - existing; {
	case len(g.Hosts) == 0 && len(g.Dirs)+existing < 2:
		return errOneBackend
	case len(g.Hosts) == 0:
	case len(g.Dirs) == 1:
		g.Dirs = slices.Repeat(g.Dirs, want)
	case len(g.Dirs) != want:
		return fmt.Errorf("got %d directories for %d new backends; give one for all hosts, or one for each", len(g.Dirs), want)
	}
	if slices.Contains(g.Dirs, "") {
		return errors.New("the name of a directory is empty")
	}
	g.Dirs = slices.Clone(g.Dirs)
	for i, dir := range g.Dirs {
		g.Dirs[i] = absolute(dir)
	}
	return nil
}

// findNeighbors notes the [ExclusiveResources] of the mirrors in the other configuration files of the directory,
// and the addresses of their servers. Until those have started, nothing else shows what is taken.
func (g *generator) findNeighbors() {
	g.neighbors = make(map[string]string)
	g.taken = make(map[Address]string)
	entries, _ := os.ReadDir(g.dir) // it need not exist
	for _, e := range entries {
		path := filepath.Join(g.dir, e.Name())
		if extension := filepath.Ext(path); extension != ".conf" && extension != filepath.Ext(g.Path) {
			continue
		}
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
			continue
		}
		c, err := Load(path, Options{})
		if err != nil {
			continue
		}
		for _, v := range c.Storages {
			if _, isMirror := v.Kind.(*Mirror); isMirror {
				for _, resource := range ExclusiveResources(v) {
					g.neighbors[resource] = path
				}
			}
		}
		if g.runsBeside(c) {
			for _, a := range listenAddresses(c) {
				g.taken[a] = path
			}
		}
	}
}

func stateDirName(mirror string) string { return url.PathEscape(mirror) + "-state" }

// stateDir returns the state directory of a new mirror.
func (g *generator) stateDir(name string) string {
	base := stateDirName(name)
	dir := filepath.Join(g.dir, base)
	if g.neighbors["state "+dir] != "" && !mayExist(dir) && !g.embedded() {
		dir = filepath.Join(g.dir, strings.TrimSuffix(filepath.Base(g.Path), ".conf")+"-"+base)
	}
	if mayExist(dir) {
		g.fail(fmt.Errorf("%s exists, and may belong to another mirror; save the configuration in another directory", quote(dir)))
	}
	return dir
}

// servers writes <zeo>, <admin> and <cluster>.
func (g *generator) servers() {
	host := "127.0.0.1"
	if len(g.Hosts) > 0 {
		host = g.wildcard()
	}
	g.line("")
	g.open("zeo", "")
	g.comment("Where ZEO clients connect. 127.0.0.1 accepts only this machine, 0.0.0.0 all of IPv4, and [::] also IPv6.")
	zeo := g.take("zeo", g.Listen != "")
	if zeo.first("address").key == "" {
		g.listener(cmp.Or(g.Listen, host+":8100"))
	}
	g.checkListenable(zeo, "-listen")
	g.copyBody(zeo)
	g.close("zeo")

	admin := g.take("admin", g.Admin != "")
	g.line("")
	g.open("admin", "")
	g.comment("The status page, and the API that \"zeoraid status\" and the other commands use.")
	if admin.typ == "" || g.Admin != "" {
		address := g.adminAddress(host, zeo)
		g.listener(address)
		a, err := parseAdminAddress(address)
		ip, _ := netip.ParseAddr(a.Host)
		if err == nil && a.Path == "" && a.Host != "localhost" && !ip.IsLoopback() && admin.position("token-file") == admin.pos {
			g.comment("Commands that change anything need this token: -token-file FILE.")
			g.out.TokenFile = g.neighbor("token-file", ".token")
		}
	}
	g.checkListenable(admin, "-admin")
	g.copyBody(admin)
	g.close("admin")
	if len(g.Hosts) > 0 {
		g.cluster()
	}
}

func (g *generator) listener(address string) {
	g.listeners = append(g.listeners, address)
	g.key("address", address)
}

// neighbor writes a key that names a new file next to the configuration, and returns the file's path.
func (g *generator) neighbor(key, extension string) string {
	path := strings.TrimSuffix(absolute(g.Path), ".conf") + extension
	if g.embedded() {
		g.key(key, envMark+dirVariable+"/"+filepath.Base(path))
	} else {
		g.key(key, path)
	}
	return path
}

// mirror writes a <raidstorage>. first is its existing database, or nil.
func (g *generator) mirror(name string, first *FileStorage) {
	stateDir := g.stateDir(name)
	g.line("")
	g.comment("Clients use this mirror as storage " + name + ". Every commit is written to all its backends.")
	g.open("raidstorage", name)
	if g.embedded() {
		g.comment("Each host keeps its state in " + filepath.Base(stateDir) + " next to this file, or in " + serviceStateDir + " if this file is in")
		g.comment(serviceConfigDir + ". The key state-dir selects another place.")
	} else {
		g.comment("Records which backends are in sync. It belongs on a disk without a backend, such as the system disk.")
		g.key("state-dir", stateDir)
	}
	taken := new(node)
	if first != nil {
		if len(g.Dirs) > 1 {
			g.lowerQuorum()
		}
		g.comment("The existing database. The other backends are filled from it while clients work.")
		g.backend("first", g.hostAt(0), "", *first)
		taken.subs = []*node{{name: "first"}}
	}
	g.newBackends(name, first, taken)
	g.line("")
	g.comment("To pack every week and keep a week of history:")
	g.line("#pack-schedule sun 03:00 UTC")
	g.line("#pack-retention 7d")
	g.comment("A mirror is not a backup. To archive every commit, run \"zeoraid backup init URL\" and add:")
	g.line("#<backup main>")
	g.line("#  url /mnt/backup/zeoraid-" + url.PathEscape(name))
	g.line("#</backup>")
	g.close("raidstorage")
}

func (g *generator) lowerQuorum() {
	g.out.LowQuorum = true
	g.comment("Allows commits while the new backends are filled. Remove it when the mirror is optimal.")
	g.key("write-quorum", "1")
}

// hostAt returns the name of the i-th host, or "" for a standalone server.
func (g *generator) hostAt(i int) string {
	if len(g.Hosts) == 0 {
		return ""
	}
	return g.out.Hosts[i]
}

// newBackends writes a backend of the named mirror for each of Dirs. first is as for [generator.mirror], and
// section has the existing backends.
func (g *generator) newBackends(name string, first *FileStorage, section *node) {
	firstHost, settings := 0, defaultFileSettings()
	if first != nil {
		firstHost, settings = 1, *first
	}
	for i, dir := range g.Dirs {
		if len(g.files) > 1 {
			dir = filepath.Join(dir, "storage-"+url.PathEscape(name))
		}
		f := fileIn(dir, settings)
		// Its transactions could win over those of the real database. In a cluster, it may be that database.
		if mayExist(f.Path) && (first == nil || len(g.Hosts) == 0) {
			g.fail(fmt.Errorf("%s exists; new backends must be empty, and an existing database is named with -from", quote(f.Path)))
		}
		// Another configuration for the same database is an alternative to this one, and does not run beside it.
		other := g.neighbors["file "+f.Path]
		if other != "" && first != nil && other != g.neighbors["file "+absolute(first.Path)] && len(g.Hosts) == 0 {
			g.fail(fmt.Errorf("%s is a backend of another database, in %s; give each its own directory", quote(f.Path), quote(other)))
		}
		f.CreateDir = g.embedded()
		backend, host := backendName(firstHost+i, section.hasSection), g.hostAt(firstHost+i)
		section.subs = append(section.subs, &node{name: backend})
		g.backend(backend, host, "", f)
		g.out.Dirs[host] = append(g.out.Dirs[host], dir)
	}
}

func defaultFileSettings() FileStorage {
	return FileStorage{BlobDir: "blobs", PackGC: true, PackKeepOld: true}
}

// fileSettings returns the settings that a further backend of m must share with the others.
func (m *Mirror) fileSettings() FileStorage {
	f := defaultFileSettings()
	for _, v := range slices.Backward(m.Members) {
		if own, ok := v.Kind.(*FileStorage); ok {
			f = *own
		}
	}
	f.PackGC = !slices.ContainsFunc(m.Members, func(v Storage) bool { return !CollectsGarbage(v) })
	f.PackGCSet = m.PackGCSet
	return f
}

// fileIn returns f with its files in dir.
func fileIn(dir string, f FileStorage) FileStorage {
	f.Path = filepath.Join(dir, "Data.fs")
	if f.BlobDir != "" {
		f.BlobDir = filepath.Join(dir, "blobs")
	}
	return f
}

// backendName returns the name for the i-th backend, or the next one that is not taken.
func backendName(i int, isTaken func(string) bool) string {
	for ; ; i++ {
		name := "disk" + strconv.Itoa(i+1)
		if names := []string{"first", "second", "third"}; i < len(names) {
			name = names[i]
		}
		if !isTaken(name) {
			return name
		}
	}
}

// backend writes a file backend. host and role may be empty.
func (g *generator) backend(name, host, role string, f FileStorage) {
	g.open("filestorage", name)
	if host != "" {
		g.key("host", host)
	}
	if role != "" {
		g.key("role", role)
	}
	g.key("path", absolute(f.Path))
	if f.BlobDir != "" {
		g.key("blob-dir", absolute(f.BlobDir))
	}
	if f.CreateDir {
		g.comment("The host creates the directory at its first start. Mount the disk before that.")
		g.key("create-dir", "true")
	}
	if !f.PackGC || f.PackGCSet {
		g.key("pack-gc", strconv.FormatBool(f.PackGC))
	}
	if !f.PackKeepOld {
		g.key("pack-keep-old", "false")
	}
	g.close("filestorage")
}

func (g *generator) fail(err error) { g.err = cmp.Or(g.err, err) }

func (g *generator) line(text string) {
	if strings.ContainsAny(text, "\r\n") || text != strip(text) {
		g.fail(fmt.Errorf("cannot write %s: a value must not contain a line break or end with a space", quote(text)))
	}
	if text != "" {
		g.text.WriteString(strings.Repeat(g.indent, g.depth) + text)
	}
	g.text.WriteByte('\n')
}

func (g *generator) comment(text string) { g.line("# " + text) }

// key writes a key. Only "$" is special in a value.
func (g *generator) key(key, value string) {
	if value != "" {
		key += " " + strings.NewReplacer("$", "$$", envMark, "$").Replace(value)
	}
	g.line(key)
}

func (g *generator) open(typ, name string) {
	g.line("<" + strings.TrimSuffix(typ+" "+name, " ") + ">")
	g.depth++
}

func (g *generator) close(typ string) {
	g.depth--
	g.line("</" + typ + ">")
}
