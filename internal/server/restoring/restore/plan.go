// Package restore is the command "zeoraid restore -config FILE". [Plan.Make] finds the histories that a site still
// has and chooses one for each mirror, without writing anything. [Plan.Run] stages the data that no local backend
// has, and leaves a decision for the server.
//
// The source of a mirror is the one that -from names. Otherwise it has the latest state at the requested time, and
// among equals the lowest cost (choose.go). An equal replaces it if a pack may have removed objects (packs.go), or if
// staging fails (stage.go). Its end may move back, to split no transaction (align.go) and to break no reference
// (references.go). If the newest state is requested, a mirror that serves it and needs no cut is left out (scope.go).
package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/access/localuser"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// Request is what the operator has asked for.
type Request struct {
	Config *config.Config
	At     location.Moment
	From   []string
	Only   []string // the mirrors to restore; empty for all
	// KeepAll cuts no mirror to a consistent point.
	KeepAll bool
	// ConvertedBlobs takes the blobs of a source without checksums as they are.
	ConvertedBlobs bool
	// Options qualifies a source that is not in the configuration. Its Run also applies to backups.
	Options location.Options
	// Flags are the arguments that repeat the request, without -config, -host and -yes.
	Flags []string
}

// wantsNewest reports whether the request leaves the choice of the data to the command.
func (q Request) wantsNewest() bool { return q.At.TID == 0 && len(q.From) == 0 && q.Options.Run == "" }

// covers reports whether -mirror names m, or is absent.
func (q Request) covers(m *Mirror) bool { return len(q.Only) == 0 || slices.Contains(q.Only, m.Name) }

// With returns the command line that repeats the request with further flags.
func (q Request) With(flags ...string) string {
	return Command(q.Config, slices.Concat(q.Flags, flags)...)
}

// commandFrom returns the command line that adds a source to the request.
func (q Request) commandFrom(m *Mirror, s *Source) string { return q.With("-from", m.fromArgument(s)) }

// Command returns the command line of a restore on the machine that has loaded cfg.
func Command(cfg *config.Config, flags ...string) string {
	return command(cfg, localHost(cfg), flags)
}

// Advice is [decision.Advice] for a command on the machine that has loaded cfg.
func Advice(cfg *config.Config, purpose, command string) string {
	return decision.Advice(purpose, localHost(cfg), command)
}

// localHost returns the name of the host that has loaded cfg, or "" outside a cluster.
func localHost(cfg *config.Config) string {
	if cfg.Cluster == nil {
		return ""
	}
	return cfg.Cluster.Self
}

func command(cfg *config.Config, host string, flags []string) string {
	if host != "" {
		flags = append([]string{"-host", host}, flags...)
	}
	return cmdline.Build(append([]string{"restore", "-config", cmdline.Path(cfg.Path)}, flags...)...)
}

// adviceToRunOn returns the advice to repeat the request on another host.
func (q Request) adviceToRunOn(host string) string {
	return "on host " + host + ", run: " + command(q.Config, host, q.Flags)
}

// Plan is the preview of a restore. The caller must close it.
type Plan struct {
	Request `json:"-"`
	Mirrors []*Mirror `json:"mirrors"`
	// Earlier is a stored decision that has not been applied, and that this plan replaces. Carried are the choices that
	// the plan takes over from Earlier.
	Earlier  *decision.Decision `json:"earlier,omitempty"`
	Carried  []decision.Choice  `json:"carried,omitempty"`
	Running  bool               `json:"running"` // the server on this machine
	Refound  bool               `json:"refound"`
	Warnings []string           `json:"warnings,omitempty"`
	// Together is the command that restores the timelines which several mirrors have left at once, or "". If several sites
	// have such a command, it is that of the first site.
	Together string `json:"together,omitempty"`
	// Closing is the last line of the preview if the operator should run such a joint command instead, or "".
	Closing string `json:"closing,omitempty"`
	// Untouched names the storages, mirrored or not, that a plan which is not empty leaves as they are.
	Untouched []string `json:"untouched,omitempty"`
	// Dangling describes a reference between databases that the restore breaks, or is "".
	Dangling string `json:"dangling,omitempty"`

	siteMap   *sites.Map
	sites     []*site
	dir       decision.Dir
	serverDir string // the result of lockedDir at the survey
	peers     []*peer
	// self is this host, and leader is the host that has the mirrors open. Each is nil unless that host has answered.
	self, leader *peer
	// silentMajority is the refusal to give up most hosts, if the plan does that.
	silentMajority error
	halfRestored   bool                   // see isHalfRestored
	checkedThrough map[string]storage.TID // how far the references of each storage have been read
	user, sudoUser string                 // the user who runs the command, for the audit trail
}

// Make examines the site for p.Request, and fills in the other fields. After an error, they show the sources that
// were found.
func (p *Plan) Make(ctx context.Context) error {
	p.dir = decision.Dir(p.Config.HostStateDir())
	p.user, p.sudoUser = localuser.Current() // root has become the server's user by the time of Run
	for _, step := range []func(context.Context) error{
		p.checkHost, p.survey, p.checkLink, p.checkDirs, p.checkServers, p.checkMirrorsKnown, p.awaitNotice, p.checkCluster, p.identify, p.listHistories, // what exists
		p.choose, p.checkForeign, p.avoidPacks, // the sources
		p.align, p.keepReferences, p.narrow, // their ends
		p.assign, p.checkBlobDirs, p.checkBlobWriters, p.measure, p.checkSpace, // the targets
		p.warnOfUnseenServer, p.warnOfUndecided, p.warnOfStoppedBackups, p.warnOfDisplacedOwners, // advice
		p.warnOfReplacedBlobs, p.warnOfBackupGaps, p.planWayBack, p.reviseOffers, p.checkServedBlobs,
	} {
		if err := cmp.Or(step(ctx), ctx.Err()); err != nil {
			// A standalone server looks stopped while it applies a decision, and may also have started since.
			mayChange := p.Running || p.Earlier != nil
			decisionChanged, _ := p.hasDecisionChanged()
			seemsChanged := decisionChanged || errors.Is(err, io.ErrUnexpectedEOF)
			if mayChange && seemsChanged {
				err = location.Refuse("an earlier restore may have changed the files meanwhile; repeat the command", "%v", err)
			}
			return err
		}
	}
	return nil
}

// Close closes the sources.
func (p *Plan) Close() {
	for _, m := range p.Mirrors {
		for _, s := range m.Sources {
			s.close()
		}
	}
	closePeers(p.peers)
}

func closePeers(peers []*peer) {
	for _, v := range peers {
		if v.conn != nil {
			v.conn.Close()
		}
	}
}

func (p *Plan) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(p.Warnings, text) {
		p.Warnings = append(p.Warnings, text)
	}
}

// restored returns the mirrors that have a chosen source.
func (p *Plan) restored() []*Mirror {
	return filter(p.Mirrors, func(m *Mirror) bool { return m.Chosen != nil })
}

// Empty reports whether the server has nothing to do for the plan.
func (p *Plan) Empty() bool { return len(p.restored())+len(p.Carried) == 0 && !p.Refound }

// survey finds the sources. Local backends come last, so that on a busy site nothing seems to be ahead of them.
func (p *Plan) survey(ctx context.Context) (err error) {
	var names []string
	for _, v := range p.Config.Here() {
		if here, ok := v.Kind.(*config.Mirror); ok {
			i := slices.IndexFunc(p.Config.Storages, func(whole config.Storage) bool { return whole.Name == v.Name })
			m := &Mirror{Name: v.Name, here: here, members: p.Config.Storages[i].Kind.(*config.Mirror).Members}
			p.Mirrors = append(p.Mirrors, m)
			names = append(names, v.Name)
		}
	}
	if len(names) == 0 {
		return location.Refuse("to restore a single file, name an archive and that file", "%s has no <raidstorage> section", p.Config.Path)
	}
	for _, name := range p.Only {
		if !slices.Contains(names, name) {
			return fmt.Errorf("there is no mirror %q; available mirrors: %s", name, strings.Join(names, ", "))
		}
	}
	if p.Earlier, err = p.unappliedDecision(); err != nil {
		return err
	}
	p.serverDir = p.lockedDir()
	p.Running = p.serverDir != ""
	p.Options.BaseBefore = storage.MaxTID
	if len(p.Mirrors) > 1 && p.At.TID != 0 { // rule O13
		p.Options.BaseBefore = p.At.TID
	}
	p.groupMirrors()
	for _, m := range p.Mirrors {
		if p.ignores(m) {
			continue
		}
		for _, b := range m.here.Backups {
			m.Sources = append(m.Sources, p.examineBackup(ctx, m, b))
		}
	}
	if c := p.Config.Cluster; c != nil {
		if _, err := c.This(); err != nil {
			return err
		}
		if p.peers, err = askHosts(ctx, c, p.At.TID); err != nil {
			return err
		}
	}
	for _, m := range p.Mirrors {
		m.record = storedRecord(m.here.StateDir)
		m.Sources = slices.Concat(localSources(ctx, p.Config, m.Name, m.here, p.At.TID), p.remoteSources(m), m.Sources)
	}
	return nil
}

// remoteSources returns the sources of m that the other hosts have reported, and an unreadable source for each backend of
// a host that has not answered.
func (p *Plan) remoteSources(m *Mirror) (all []*Source) {
	for _, host := range p.peers {
		all = append(all, host.Sources[m.Name]...)
		isSilentOtherHost := host.err != nil && host.name != p.Config.Cluster.Self
		for _, v := range m.members {
			if v.Host == host.name && isSilentOtherHost {
				all = append(all, &Source{Kind: Backend, Name: v.Name, Host: v.Host, Problem: host.err.Error()})
			}
		}
	}
	return all
}

// checkCluster sets Plan.self and Plan.leader, takes the membership records from the leader, and decides whether the
// embedded etcd must be replaced (Plan.Refound).
func (p *Plan) checkCluster(context.Context) error {
	c := p.Config.Cluster
	if c == nil {
		return nil
	}
	var silent []string
	for _, v := range p.peers {
		if v.err != nil {
			silent = append(silent, v.name)
		} else if v.name == c.Self {
			p.self = v
		}
		if v.Records != nil && (p.leader == nil || v.Quorum) {
			p.leader = v
			for _, m := range p.Mirrors {
				m.record = v.Records[m.Name]
			}
		}
	}
	p.recallHalts()
	anyHostHasQuorum := slices.ContainsFunc(p.peers, func(v *peer) bool { return v.Quorum })
	survivor := find(p.peers, func(v *peer) bool { return v.Store != "" && slices.ContainsFunc(p.Mirrors, v.holds) })
	leaderCommits := p.leader != nil && p.leader.Commits
	switch {
	case p.self != nil && !p.Running:
		return location.Refuse("check -host and the working directory, or restart the host if it has lost its state directory; a copy of a host needs its own name and address",
			"host %s is running, but does not use the state directory %s of this machine", c.Self, p.dir)
	case p.self == nil && leaderCommits && !p.wantsNewest():
		return location.Refuse("start this host and repeat the command, or, "+p.adviceToRunOn(p.leader.name),
			"host %s serves clients, and this host is not running", p.leader.name)
	case p.self == nil && !anyHostHasQuorum && c.Embedded():
		p.warn("the restore needs most hosts, or all if they are new; if most are lost for good, start this one and repeat the command")
	case p.self == nil || p.self.Quorum: // etcd need not be replaced
	case p.leaderHasRefounded() && p.wantsNewest():
		p.Refound = true
		p.warn("host %s leads a refounded cluster; this host joins it", p.leader.name)
	case anyHostHasQuorum || !c.Embedded():
		return location.Refuse("see its status, and repeat the command when it has joined the cluster", "this host cannot reach etcd")
	case !slices.ContainsFunc(p.peers, func(v *peer) bool { return v.Store != "" }):
		p.warn("the first start waits for all hosts: %s", strings.Join(silent, ", "))
	case p.self.Store == "" && survivor != nil:
		return location.Refuse(p.adviceToRunOn(survivor.name), "etcd has no quorum, and only a surviving host can replace it")
	default:
		if len(silent) > len(p.peers)/2 {
			p.silentMajority = location.Refuse("start them; if they are lost for good, first run: "+Command(p.Config), "most hosts do not answer: %s", strings.Join(silent, ", "))
		}
		p.Refound = true
		p.warn("etcd has no quorum, and is replaced")
		if len(silent) > 0 {
			p.warn("continue only if these hosts are lost for good, because two leaders are possible if they still run: %s", strings.Join(silent, ", "))
		}
	}
	return nil
}

// leaderHasRefounded reports whether a leader has a quorum in another etcd store than this host's. p.self must not be nil.
func (p *Plan) leaderHasRefounded() bool {
	hasLeader := p.leader != nil && p.leader.Quorum
	return hasLeader && p.self.Store != "" && p.leader.Store != p.self.Store
}
