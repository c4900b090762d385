package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
)

// Identity describes a server that runs with c in this process.
func (c *Config) Identity() serverid.Identity {
	id := serverid.Identity{File: absoluteOrEmpty(c.Path), Machine: serverid.ThisMachine()}
	if c.Cluster != nil {
		for _, h := range c.Cluster.Hosts {
			id.Hosts = append(id.Hosts, h.Address.String())
		}
	}
	for _, v := range c.Storages {
		var s serverid.Storage
		for _, part := range withBackends([]Storage{v}) {
			switch k := part.Kind.(type) {
			case *Mirror:
				s.StateDir = cmp.Or(s.StateDir, absoluteOrEmpty(k.StateDir))
			case *FileStorage:
				s.Files = append(s.Files, absolute(k.Path))
			case *ZEOClient:
				s.Servers = append(s.Servers, Location(Storage{Kind: k}))
			}
		}
		id.Add(s)
	}
	return id
}

// LoadIdentity describes the server of the file at path. Like [LoadAdmin], it ignores faults, and looks at no
// path that a key names. It omits the values that it cannot determine.
func LoadIdentity(path string) serverid.Identity {
	r := identityReader{newLoader(Options{}), serverid.Identity{File: absolute(path), Machine: serverid.ThisMachine()}}
	r.l.partial = true
	root, complete, err := r.l.parseFile(path)
	r.id.Incomplete = !complete || r.l.omitted
	if err != nil {
		return r.id
	}
	for _, n := range root.descendants("host") {
		if a, err := parseAddress(n.value("address"), ""); err == nil {
			r.id.Hosts = append(r.id.Hosts, a.String())
		}
	}
	r.storages(root)
	return r.id
}

// value returns the value of a key, or "" if it is missing or faulty.
func (n *node) value(key string) string {
	if e := n.first(key); !e.bad {
		return e.value
	}
	return ""
}

type identityReader struct {
	l  *loader
	id serverid.Identity
}

// storages adds the storages in n at any depth, because an earlier section may not be closed.
func (r *identityReader) storages(n *node) {
	var s serverid.Storage
	if n.typ != "raidstorage" {
		r.backend(n, &s)
		r.id.Add(s)
		for _, sub := range n.subs {
			r.storages(sub)
		}
		return
	}
	backends := slices.Concat(n.descendants("filestorage"), n.descendants("zeoclient"), n.descendants("clientstorage"))
	for _, sub := range backends {
		r.backend(sub, &s)
	}
	unknown := len(backends) > 0 && len(s.Files)+len(s.Servers) == 0
	s.StateDir = r.path(n, "state-dir")
	if n.first("state-dir").key == "" && !unknown {
		s.StateDir = stateDirBeside(r.id.File, cmp.Or(n.name, "1"))
	}
	r.id.Add(s)
}

func (r *identityReader) backend(n *node, s *serverid.Storage) {
	switch n.typ {
	case "filestorage":
		if path := r.path(n, "path"); path != "" {
			s.Files = append(s.Files, path)
		} else {
			r.id.Incomplete = true
		}
	case "zeoclient", "clientstorage":
		client := &ZEOClient{Storage: cmp.Or(n.value("storage"), "1")}
		for _, e := range n.keys {
			if a, err := parseAddress(e.value, "127.0.0.1"); e.key == "server" && !e.bad && err == nil {
				client.Servers = append(client.Servers, a)
			}
		}
		if client.Servers != nil {
			s.Servers = append(s.Servers, Location(Storage{Kind: client}))
		} else {
			r.id.Incomplete = true
		}
	}
}

func (r *identityReader) path(n *node, key string) string {
	text := n.value(key)
	if text == "" {
		return ""
	}
	fromEnvironment := r.l.faults.secret[n.first(key).pos]
	r.id.Variable = r.id.Variable || fromEnvironment
	return filepath.Clean(r.l.expandHome(text))
}

// CheckStateOwner returns an error if a state directory of c belongs to the server of another file, which has
// other data. A copy of such a directory does not, because that file does not name it. Nor does that of a
// stopped server whose data is lost.
func (c *Config) CheckStateOwner(ctx context.Context) error {
	for _, dir := range c.StateDirs() {
		note := c.readNote(dir)
		file := note.Config
		if file == "" || file == absolute(c.Path) {
			continue
		}
		owner := LoadIdentity(file)
		if !owner.UsesStateDir(absolute(dir)) {
			continue
		}
		mismatch, differs := errors.AsType[*serverid.MismatchError](owner.Check(ctx, c.Identity()))
		if !differs {
			continue
		}
		old := mismatch.File
		old.Add(serverid.Storage{Files: note.Files})
		if !c.Identity().Replaces(old, dir) {
			return fmt.Errorf("%w; both have the state directory %s", &serverid.MismatchError{File: c.Identity(), Server: owner}, dir)
		}
	}
	return nil
}
