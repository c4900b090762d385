package restore

// These checks make sure that the command runs where the server does: on its host, and in its working directory.

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// checkHost refuses a command that was meant for another host.
func (p *Plan) checkHost(context.Context) error {
	c := p.Config.Cluster
	recordedHost := p.dir.Host()
	if c == nil || c.Self == "" || c.Self == recordedHost {
		return nil
	}
	if !slices.ContainsFunc(c.Hosts, func(h config.Host) bool { return h.Name == recordedHost }) {
		return nil
	}
	return location.Refuse(p.adviceToRunOn(c.Self),
		"this machine is host %s, not %s, according to %s; delete that file only if its disk has moved to another host",
		recordedHost, c.Self, p.dir.HostFile())
}

// checkServers refuses a configuration that leads to the server of another site: through a state directory, where
// that server would find the decision, or through the address of a host.
func (p *Plan) checkServers(ctx context.Context) error {
	if err := p.Config.CheckStateOwner(ctx); err != nil {
		return location.Refuse("give each site its own state-dir; if this file replaces the other, move it to that path", "%v", err)
	}
	own := p.Config.Identity()
	for _, v := range p.peers {
		if v.Identity.File == own.File { // after a loss, this host's copy may be the first to name the new disks
			continue
		}
		if err := own.Check(ctx, v.Identity); errtype.Is[*serverid.MismatchError](err) {
			return location.Refuse("correct its address in <cluster>; if it is this cluster's host, restart it with the current file", "host %s: %v", v.name, err)
		}
	}
	return nil
}

// checkLink refuses a symbolic link to the server's configuration. The default state directory is next to the
// link, where the server would never find the decision.
func (p *Plan) checkLink(context.Context) error {
	link := cmdline.Path(p.Config.Path)
	target := osfile.RealPath(link)
	for _, m := range p.Mirrors {
		ours := cmdline.Path(m.here.StateDir)
		theirs := filepath.Join(filepath.Dir(target), filepath.Base(ours))
		isUnusedDefault := filepath.Dir(ours) == filepath.Dir(link) && !osfile.TargetExists(ours)
		if isUnusedDefault && osfile.TargetExists(filepath.Join(theirs, "lock")) {
			return location.Refuse("repeat the command with -config "+plaintext.Typed(target)+"; if that is another site's, first create "+plaintext.Typed(ours),
				"%s is a symbolic link, and a server has its state directory next to the target, in %s", link, theirs)
		}
	}
	return nil
}

// warnOfUnseenServer warns if a process uses the files but not the state directory, such as a server that was
// started with a link to the configuration, or with a copy of it.
func (p *Plan) warnOfUnseenServer(context.Context) error {
	for _, m := range p.restored() {
		if p.Running || osfile.TargetExists(filepath.Join(m.here.StateDir, "lock")) {
			continue
		}
		for _, v := range m.here.Members {
			if f, ok := v.Kind.(*config.FileStorage); ok && isLocked(f.Path+".lock", syscall.Flock) {
				p.warn("%s is open in a process that does not use the state directory %s, and will not apply this restore; "+
					"if it is this site's server, give -config the path that it was started with", f.Path, m.here.StateDir)
				break
			}
		}
	}
	return nil
}

// checkDirs refuses a configuration that does not lead to the files of this machine's server: a standalone configuration
// on a host of a cluster, or relative paths in the wrong working directory.
func (p *Plan) checkDirs(ctx context.Context) error {
	if cfg := p.Config; cfg.Cluster == nil && running.Alone(cfg) == nil && running.WasAdopted(cfg) == nil {
		return location.Refuse("use the configuration with the <cluster> section", "%s belongs to a host of a cluster", p.dir)
	}
	var dirs, files []string
	for _, m := range p.Mirrors {
		dirs = append(dirs, m.here.Dirs()[1:]...)
		files = append(files, filepath.Join(m.here.StateDir, "lock"))
		for _, v := range m.here.Members {
			if f, ok := v.Kind.(*config.FileStorage); ok {
				files = append(files, f.Path)
			}
		}
	}
	dirs = slices.DeleteFunc(dirs, filepath.IsAbs)
	files = slices.DeleteFunc(files, filepath.IsAbs)
	if len(dirs)+len(files) == 0 {
		return nil
	}
	workDir := osfile.RealPath(cmdline.Path("."))
	adviceToRunIn := func(dir string) string {
		return "run: cd " + plaintext.Typed(dir) + " && " + p.With()
	}
	pid, _ := os.ReadFile(filepath.Join(p.serverDir, "lock"))
	serverWorkDir, err := os.Readlink(filepath.Join("/proc", strings.TrimSpace(string(pid)), "cwd"))
	if p.Running && err == nil {
		if serverWorkDir == workDir {
			return nil
		}
		return location.Refuse(adviceToRunIn(serverWorkDir), "the configuration has relative paths, and the server has another working directory")
	}
	if firstIn(workDir, files) != "" {
		return nil
	}
	lacksAllDirs := len(dirs) > 0 && firstIn(workDir, dirs) == ""
	for dir, depth := filepath.Dir(cmdline.Path(p.Config.Path)), 0; ; dir, depth = filepath.Dir(dir), depth+1 {
		found := firstIn(dir, files)
		isRoot := dir == filepath.Dir(dir)
		isNearConfig := depth < 2 && !isRoot // further up, a directory such as var proves nothing
		if found == "" && lacksAllDirs && isNearConfig {
			found = firstIn(dir, dirs)
		}
		if found != "" {
			return location.Refuse(adviceToRunIn(dir), "the configuration has relative paths, and the site is not in this directory: %s exists", found)
		} else if isRoot {
			break
		}
	}
	seemsStoppedStandalone := !p.Running && p.Config.Cluster == nil
	if lacksAllDirs && seemsStoppedStandalone && isListening(ctx, p.Config.Server.Addresses) {
		return location.Refuse("repeat the command in that server's working directory; if it is another site's, first create the directories here",
			"the configuration has relative paths, which do not exist in %s, and a server uses its address", workDir)
	} else if lacksAllDirs {
		p.warn("the configuration has relative paths, which do not exist; check that %s is the server's working directory", workDir)
	}
	return nil
}

// firstIn returns the first of the relative paths that exists in dir, or "".
func firstIn(dir string, paths []string) string {
	for _, path := range paths {
		if path = filepath.Join(dir, path); osfile.TargetExists(path) {
			return path
		}
	}
	return ""
}

// isListening reports whether a server listens on one of the addresses.
func isListening(ctx context.Context, addresses []config.Address) bool {
	return slices.ContainsFunc(addresses, func(a config.Address) bool {
		conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, a.Network(), a.String())
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
}
