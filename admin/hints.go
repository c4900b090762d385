package admin

import (
	"net"
	"net/http"
	"slices"

	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// The commands in hints are completed twice. The Server adds the mirror, its own token file and the
// address that received the request. The command line then substitutes what its user has given, which
// differs behind a standby, a tunnel or a container.

// hintTarget returns the target of the commands that the response to r suggests. mirror may be empty.
func (s *Server) hintTarget(r *http.Request, mirror string) cmdline.Target {
	t := cmdline.Target{TokenFile: cmdline.TargetOf(s.cfg.Logger).TokenFile}
	switch a := r.Context().Value(http.LocalAddrContextKey).(type) {
	case *net.TCPAddr:
		t.Admin = a.String()
	case *net.UnixAddr:
		t.Admin = cmdline.Path(a.Name)
	}
	if file := cmdline.TargetOf(s.cfg.Logger).AdminConfig; file != "" { // only the file can verify the server
		t = cmdline.Target{AdminConfig: file}
	}
	if len(s.entries()) > 1 {
		t.Mirror = mirror
	}
	return t
}

// completeHints adds t to the commands in st, and the name of their mirror if there are several.
func (st *Status) completeHints(t cmdline.Target) {
	if c := st.Cluster; c != nil {
		c.Reason, c.EtcdWarning = t.Complete(c.Reason), t.Complete(c.EtcdWarning)
		c.OwnFailure, c.EtcdBrief = t.Complete(c.OwnFailure), t.Complete(c.EtcdBrief)
		c.PreviousFailure = t.Complete(c.PreviousFailure)
	}
	for i := range st.Mirrors {
		m := &st.Mirrors[i]
		if len(st.Mirrors) > 1 {
			t.Mirror = m.Name
		}
		m.Backups = slices.Clone(m.Backups) // it belongs to Config.Backups
		for i := range m.Backups {
			m.Backups[i].Hint = t.Complete(m.Backups[i].Hint)
		}
		for i := range m.Backends {
			m.Backends[i].Hint = t.Complete(m.Backends[i].Hint)
		}
		for i := range m.Warnings {
			m.Warnings[i].Hint = t.Complete(m.Warnings[i].Hint)
		}
	}
}

// completeHints adds t to the commands in m.
func (m *Message) completeHints(t cmdline.Target) {
	m.Hint = t.Complete(m.Hint)
	if m.Failure != nil {
		m.Text, m.Failure = t.Complete(m.Text), m.Failure.completed(t)
	}
	// Other clients may share these results, so they are copied.
	if m.Pack != nil {
		m.Pack = new(*m.Pack)
		m.Pack.Advice = t.Complete(m.Pack.Advice)
	}
	if m.Estimate != nil {
		m.Estimate = new(*m.Estimate)
		m.Text, m.Estimate.Advice = t.Complete(m.Text), t.Complete(m.Estimate.Advice)
	}
	if m.Usage != nil {
		m.Usage = new(*m.Usage)
		m.Usage.Packs = slices.Clone(m.Usage.Packs)
		for i, p := range m.Usage.Packs {
			m.Usage.Packs[i].Reason = t.Complete(p.Reason)
		}
	}
}

// completed returns a copy of f with t added to its commands.
func (f Failure) completed(t cmdline.Target) *Failure {
	f.Text, f.Hint = t.Complete(f.Text), t.Complete(f.Hint)
	return &f
}
