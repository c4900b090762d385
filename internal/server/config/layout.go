package config

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storage"
)

// layout is the part of a configuration that the hosts of a cluster agree on. It is stored in etcd,
// so it has no TLS settings and no backups. Hosts of different versions read it, so it has types of its
// own: a new field of the configuration must not change it.
type layout struct {
	Hosts   map[string]addressLayout `json:"hosts"`
	Mirrors map[string]mirrorLayout  `json:"mirrors"`
}

type mirrorLayout struct {
	WriteQuorum int `json:"write_quorum,omitempty"`
	StartQuorum int `json:"start_quorum,omitempty"`
	// Interim replaces the default write quorum while added backends are filled (rule H20).
	Interim  int                      `json:"interim,omitempty"`
	Backends map[string]backendLayout `json:"backends"`
}

// backendLayout is a backend. It is in memory if File and ZEO are nil.
type backendLayout struct {
	Host      string       `json:"host"`
	Role      storage.Role `json:"role"`
	Bandwidth int64        `json:"bandwidth,omitempty"`
	File      *fileLayout  `json:"file,omitempty"`
	ZEO       *zeoLayout   `json:"zeo,omitempty"`
}

type addressLayout struct {
	Host string `json:"Host"`
	Port int    `json:"Port"`
	Path string `json:"Path"`
}

type fileLayout struct {
	Path        string `json:"Path"`
	BlobDir     string `json:"BlobDir"`
	ReadOnly    bool   `json:"ReadOnly"`
	PackGC      bool   `json:"PackGC"`
	PackKeepOld bool   `json:"PackKeepOld"`
	MakeDirs    bool   `json:"MakeDirs"`
	UseUmask    bool   `json:"UseUmask"`
}

// zeoLayout is a ZEO server. Only Servers, Storage and SharedBlobDir are ever set.
type zeoLayout struct {
	Servers          []addressLayout `json:"Servers"`
	Storage          string          `json:"Storage"`
	ReadOnly         bool            `json:"ReadOnly"`
	ReadOnlyFallback bool            `json:"ReadOnlyFallback"`
	Wait             bool            `json:"Wait"`
	WaitTimeout      int64           `json:"WaitTimeout"`
	CacheBytes       int64           `json:"CacheBytes"`
	Label            string          `json:"Label"`
	SharedBlobDir    string          `json:"SharedBlobDir"`
	TLS              *struct{}       `json:"TLS"`
}

func (b backendLayout) storage(name string) Storage {
	v := Storage{Name: name, Host: b.Host, Role: b.Role, Bandwidth: b.Bandwidth, Kind: &MemStorage{}}
	if f := b.File; f != nil {
		v.Kind = &FileStorage{Path: f.Path, BlobDir: f.BlobDir, ReadOnly: f.ReadOnly, PackGC: f.PackGC, PackKeepOld: f.PackKeepOld,
			MakeDirs: f.MakeDirs, UseUmask: f.UseUmask}
	} else if b.ZEO != nil {
		z := &ZEOClient{Storage: b.ZEO.Storage, SharedBlobDir: b.ZEO.SharedBlobDir}
		for _, a := range b.ZEO.Servers {
			z.Servers = append(z.Servers, Address(a))
		}
		v.Kind = z
	}
	return v
}

func (b backendLayout) identity() string { return BackendIdentity(b.storage(""), "") }

// String returns what the hosts must agree on.
func (b backendLayout) String() string {
	return fmt.Sprint(b.identity(), " ", b.Role, " ", b.Bandwidth)
}

// writeQuorum returns the quorum in effect. At most one of WriteQuorum and Interim is set.
func (m mirrorLayout) writeQuorum() int {
	full := 0
	for _, b := range m.Backends {
		if b.Role == storage.RoleFull {
			full++
		}
	}
	return cmp.Or(m.WriteQuorum, m.Interim, limits.DefaultWriteQuorum(full))
}

func decodeLayout(a *cluster.Agreed) (l layout, err error) {
	if err := json.Unmarshal(a.Data, &l); err != nil {
		return l, fmt.Errorf("decode version %d of the agreed configuration: %w", a.Version, err)
	}
	return l, nil
}

func (c *Config) layout() layout {
	var agreed layout
	if c.Cluster.agreed.InForce() {
		agreed, _ = decodeLayout(c.Cluster.agreed) // Following has checked it
	}
	l := layout{Hosts: make(map[string]addressLayout), Mirrors: make(map[string]mirrorLayout)}
	for _, h := range c.Cluster.Hosts {
		l.Hosts[h.Name] = addressLayout(h.Address)
	}
	for _, s := range c.Storages {
		m, ok := s.Kind.(*Mirror)
		if v, known := agreed.Mirrors[s.Name]; known {
			l.Mirrors[s.Name] = v
		} else if ok {
			l.Mirrors[s.Name] = m.layout()
		}
	}
	return l
}

func (m *Mirror) layout() mirrorLayout {
	l := mirrorLayout{WriteQuorum: m.WriteQuorum, StartQuorum: m.StartQuorum, Backends: make(map[string]backendLayout)}
	for _, v := range m.Members {
		b := backendLayout{Host: v.Host, Role: v.Role, Bandwidth: v.Bandwidth}
		switch k := v.Kind.(type) {
		case *FileStorage:
			b.File = &fileLayout{k.Path, k.BlobDir, k.ReadOnly, k.PackGC, k.PackKeepOld, k.MakeDirs, k.UseUmask}
		case *ZEOClient:
			b.ZEO = &zeoLayout{Storage: k.Storage, SharedBlobDir: k.SharedBlobDir}
			for _, a := range k.Servers {
				b.ZEO.Servers = append(b.ZEO.Servers, addressLayout(a))
			}
		}
		l.Backends[v.Name] = b
	}
	return l
}

// Following returns a copy of c, which must have a [Cluster], with the hosts, backends and quorums of
// a. The result need not list the local host. If a is not in force, these settings stay as they are.
func (c *Config) Following(a *cluster.Agreed) (*Config, error) {
	other, section := *c, *c.Cluster
	other.Cluster, section.agreed = &section, a
	if !a.InForce() {
		return &other, nil
	}
	l, err := decodeLayout(a)
	if err != nil {
		return nil, err
	}
	section.Hosts = nil
	for _, name := range slices.Sorted(maps.Keys(l.Hosts)) {
		h := Host{Name: name}
		if i := slices.Index(c.Cluster.names(), name); i >= 0 {
			h = c.Cluster.Hosts[i]
		}
		h.Address = Address(l.Hosts[name])
		section.Hosts = append(section.Hosts, h)
	}
	other.Storages = withMirrors(c.Storages, func(name string, m *Mirror) {
		if agreed, known := l.Mirrors[name]; known {
			m.follow(agreed, section.Self)
		}
	})
	return &other, nil
}

// follow gives m the backends and quorums of l. It keeps the order of m's backends, and the settings of
// those on the host self. It also keeps pack-gc, which changes by a restart and so without a new version of l.
func (m *Mirror) follow(l mirrorLayout, self string) {
	before := m.Members
	m.WriteQuorum, m.StartQuorum, m.Members = l.WriteQuorum+l.Interim, l.StartQuorum, nil
	for _, own := range before {
		if b, ok := l.Backends[own.Name]; ok {
			v := b.storage(own.Name)
			if own.Host == self && BackendIdentity(own, "") == b.identity() {
				v.Kind, v.Pos = own.Kind, own.Pos
			} else if f, isFile := own.Kind.(*FileStorage); isFile && b.File != nil {
				v.Kind.(*FileStorage).PackGC = f.PackGC
			} else if z, isZEO := own.Kind.(*ZEOClient); isZEO && b.ZEO != nil {
				v.Kind.(*ZEOClient).NoPackGC = z.NoPackGC
			}
			m.Members = append(m.Members, v)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(l.Backends)) {
		if IndexOf(before, name) < 0 {
			m.Members = append(m.Members, l.Backends[name].storage(name))
		}
	}
}

// Shared returns the settings that the hosts of a cluster agree on, by a name for messages.
func (c *Config) Shared() map[string]string {
	l, all := c.layout(), make(map[string]string)
	for name, address := range l.Hosts {
		all["host "+name] = Address(address).String()
	}
	for mirror, m := range l.Mirrors {
		all["write-quorum of mirror "+mirror] = fmt.Sprint(m.WriteQuorum)
		all["start-quorum of mirror "+mirror] = fmt.Sprint(m.StartQuorum)
		for name, b := range m.Backends {
			all["backend "+MemberName(mirror, name)] = b.String()
		}
	}
	return all
}

// Requires describes what the named host must have been started with: its address and its backends.
// It returns nil if c does not list the host.
func (c *Config) Requires(host string) []string {
	i := slices.Index(c.Cluster.names(), host)
	if i < 0 {
		return nil
	}
	all := []string{"address " + c.Cluster.Hosts[i].Address.String()}
	for name, m := range Mirrors(c.Storages) {
		for _, b := range m.Members {
			if b.Host == host {
				all = append(all, "backend "+MemberName(name, b.Name)+" as "+BackendIdentity(b, ""))
			}
		}
	}
	return all
}

// Propose returns the next version of the agreed configuration, with the hosts, backends and quorums
// of file. c is the configuration in effect, and inSync counts the in-sync backends of a mirror.
//
// A default write quorum does not rise until the mirror can lose a backend and still meet it, because
// a failover would otherwise stop commits until the added backends are filled.
func (c *Config) Propose(file *Config, inSync func(mirror string) int) (*cluster.Agreed, error) {
	from, to := c.layout(), file.layout()
	for name, m := range to.Mirrors {
		was := from.Mirrors[name]
		m.Interim = 0
		grows := was.Interim > 0
		for backend, b := range m.Backends {
			old, ok := was.Backends[backend]
			switch {
			case !ok:
				grows = true
			case old.Host != b.Host:
				return nil, &storage.InvalidError{Op: "reload", Reason: fmt.Sprintf("backend %s cannot move from host %s to host %s; give the new backend another name", backend, old.Host, b.Host)}
			case old.identity() == b.identity(): // other settings concern only its host
				b.File, b.ZEO = old.File, old.ZEO
				m.Backends[backend] = b
			}
		}
		if grows && m.WriteQuorum == 0 && was.writeQuorum() < m.writeQuorum() && inSync(name) <= m.writeQuorum() {
			m.Interim = was.writeQuorum()
		}
		to.Mirrors[name] = m
	}
	data, err := json.Marshal(to)
	if err != nil {
		return nil, err
	}
	next, err := file.Following(c.Cluster.agreed.Next("", data))
	if err != nil {
		return nil, err
	}
	return c.Cluster.agreed.Next(next.Digest(), data), nil
}

// ChangedMirrors returns the mirrors of c whose backends or quorums differ in file.
func (c *Config) ChangedMirrors(file *Config) (names []string) {
	now, wanted := c.layout().Mirrors, file.layout().Mirrors
	for _, name := range slices.Sorted(maps.Keys(now)) {
		a, b := now[name], wanted[name]
		sameBackend := func(x, y backendLayout) bool { return x.String() == y.String() }
		if a.WriteQuorum != b.WriteQuorum || a.StartQuorum != b.StartQuorum || !maps.EqualFunc(a.Backends, b.Backends, sameBackend) {
			names = append(names, name)
		}
	}
	return names
}

// Postponing returns a copy of file in which the named mirrors are still as in c, and which therefore
// still has the hosts that file removes. It returns file itself if there are no such mirrors.
func (c *Config) Postponing(file *Config, mirrors []string) *Config {
	if len(mirrors) == 0 {
		return file
	}
	step, section, now := *file, *file.Cluster, c.layout()
	step.Cluster, step.Storages = &section, slices.Clone(file.Storages)
	removed := slices.DeleteFunc(slices.Clone(c.Cluster.Hosts), func(h Host) bool { return slices.Contains(section.names(), h.Name) })
	section.Hosts = slices.Concat(section.Hosts, removed)
	for i, s := range step.Storages {
		if slices.Contains(mirrors, s.Name) {
			m := *c.Storages[IndexOf(c.Storages, s.Name)].Kind.(*Mirror)
			m.WriteQuorum = now.Mirrors[s.Name].WriteQuorum // not the interim one
			step.Storages[i].Kind = &m
		}
	}
	return &step
}

// Applied reports whether the membership records in the stores that register returns have the backends of proposed, and not
// those of current. See [cluster.Tenure.LoadAgreed].
func Applied(ctx context.Context, register func(mirror string) raidstorage.Register, current, proposed *cluster.Agreed) (bool, error) {
	from, err := decodeLayout(current)
	if err != nil {
		return false, err
	}
	to, err := decodeLayout(proposed)
	if err != nil {
		return false, err
	}
	for name, m := range to.Mirrors {
		record, err := register(name).Load(ctx)
		if err != nil {
			return false, fmt.Errorf("storage %s: membership record: %w", name, err)
		}
		if was, ok := from.Mirrors[name]; ok && m.matches(record) && !was.matches(record) {
			return true, nil // a change affects one mirror
		}
	}
	return false, nil
}

func (m mirrorLayout) matches(record raidstorage.Membership) bool {
	return len(record.Members) == len(m.Backends) && !slices.ContainsFunc(record.Members, func(name string) bool {
		b, ok := m.Backends[name]
		return !ok || record.Identities[name] != b.identity() || record.Roles[name].Configured != b.Role
	})
}

// follows reports whether c has the hosts and backends of an agreed configuration.
func (c *Config) follows() bool { return c.Cluster != nil && c.Cluster.agreed.InForce() }

// compareHosts lists the changes of hosts, and returns the rest of both <cluster> sections. Without an
// agreed configuration, hosts cannot change.
func (d *Difference) compareHosts(old, new *Config) (from, to *Cluster) {
	if old.Cluster == nil || new.Cluster == nil {
		return old.Cluster, new.Cluster
	}
	rest := func(c Cluster) *Cluster {
		c.agreed = nil
		c.Store = nil
		c.CheckPeer = nil
		c.Dial = nil
		c.Hosts = slices.DeleteFunc(slices.Clone(c.Hosts), func(h Host) bool { return new.follows() && h.Name != c.Self })
		slices.SortFunc(c.Hosts, func(a, b Host) int { return strings.Compare(a.Name, b.Name) })
		return &c
	}
	if new.follows() {
		was, now := old.layout().Hosts, new.layout().Hosts
		for _, h := range new.Cluster.Hosts {
			if address, ok := was[h.Name]; !ok {
				d.Hosts = append(d.Hosts, fmt.Sprintf("add host %s at %v", h.Name, h.Address))
			} else if Address(address) != h.Address {
				d.Hosts = append(d.Hosts, fmt.Sprintf("address of host %s: %v instead of %v", h.Name, h.Address, Address(address)))
			}
		}
		for _, h := range old.Cluster.Hosts {
			if _, ok := now[h.Name]; !ok {
				d.Hosts = append(d.Hosts, "remove host "+h.Name)
			}
		}
	}
	return rest(*old.Cluster), rest(*new.Cluster)
}
