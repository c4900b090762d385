package config

// A mirror starts without some of its backends, but not without too many. The check counts only the backends that
// are certainly unusable, because it opens none.

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/storage"
)

// startQuorums reports the mirrors that would refuse to start. The status of a running server shows them as failed.
func (c checker) startQuorums() {
	if c.running || c.report.Config == nil {
		return
	}
	var failed []string
	reasons := make(map[string]string)
	for name, m := range Mirrors(c.config.Storages) {
		if reasons[name] = c.whyRefused(m); reasons[name] != "" && !c.awaitsRestore(name) {
			failed = append(failed, name)
		}
	}
	hint := `mount its disks, or preview a recovery with "zeoraid restore"`
	if advice := c.config.SiteMap().Blockage(failed).Advice(c.config.Cluster != nil); advice != "" {
		hint += "; " + advice
	}
	for _, name := range failed {
		pos := c.config.Storages[IndexOf(c.config.Storages, name)].Pos
		c.l.faults.add(pos, "mirror "+name+" cannot start: "+reasons[name], hint)
	}
}

// whyRefused describes the backends for lack of which m cannot start, or returns "".
func (c checker) whyRefused(m *Mirror) string {
	record, need := c.startRecord(m)
	var lost []string
	for _, v := range m.Members {
		f, isFile := v.Kind.(*FileStorage)
		isLocal := c.config.Cluster == nil || v.Host == c.config.Cluster.Self
		if !isFile || !isLocal || !slices.Contains(record.InSync, v.Name) {
			continue
		}
		err := c.needed(filepath.Dir(f.Path), func() error {
			switch {
			case DirToCreate(m, v) != "":
				return nil
			case record.Identities[v.Name] != BackendIdentity(v, m.StateDir): // a reload may be about to fill it
				return c.checkDataFile(f)
			}
			return cmp.Or(c.checkDataFile(f), checkNotLost(f.Path, record.Last != nil))
		})
		if err != nil {
			lost = append(lost, fmt.Sprintf("backend %s: %v", v.Name, err))
		}
	}
	if len(record.InSync)-len(lost) >= need {
		return ""
	}
	return strings.Join(lost, "; ")
}

// startRecord returns the membership record of m, and how many of its in-sync backends a start needs. That is 0
// if the record is missing or unreadable, which other checks cover.
func (c checker) startRecord(m *Mirror) (record raidstorage.Membership, need int) {
	if c.config.Cluster != nil { // only etcd knows which are in sync
		for _, v := range m.Members {
			if v.Role == storage.RoleFull {
				record.InSync = append(record.InSync, v.Name)
			}
		}
		return record, 1
	}
	record, err := tempdir.Call(c.l.disks, m.StateDir+"/.", func() (r raidstorage.Membership, err error) {
		var note raidstorage.Note
		err = statefile.Read(filepath.Join(m.StateDir, "membership.json"), &r)
		if statefile.Read(filepath.Join(m.StateDir, "acknowledged.json"), &note) == nil && note.Epoch == r.Epoch && note.Last.TID != 0 {
			r.Last = &note.Last
		}
		return r, err
	}, nil)
	if err != nil {
		return raidstorage.Membership{}, 0
	}
	need = cmp.Or(m.WriteQuorum, limits.DefaultWriteQuorum(CountFull(m.Members)))
	if record.Interim {
		need = 1
	}
	return record, min(cmp.Or(m.StartQuorum, need), len(record.InSync))
}

func checkNotLost(path string, hadData bool) error {
	switch info, err := os.Stat(path); {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%s is missing", quote(path))
	case err == nil && hadData && info.Size() <= limits.EmptyFileBytes:
		return fmt.Errorf("%s is empty", quote(path))
	}
	return nil
}

// awaitsRestore reports whether "zeoraid restore" has prepared data that the next start gives to the mirror.
func (c checker) awaitsRestore(mirror string) bool {
	type choice struct{ Mirror string }
	awaits, _ := WithDiskTimeout(func() bool {
		var d struct {
			State   string
			Choices []choice
		}
		text, _ := statefile.ReadFile(filepath.Join(c.config.HostStateDir(), "decision.json"))
		_ = json.Unmarshal(text, &d) // the server too ignores one that it cannot read
		return (d.State == "pending" || d.State == "begun") && slices.Contains(d.Choices, choice{mirror})
	})
	return awaits
}
