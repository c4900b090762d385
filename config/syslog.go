package config

import (
	"context"
	"io"
	"log/slog"
	"log/syslog"
	"sync"
)

// SyslogTarget is one <syslog> of the <eventlog>.
type SyslogTarget struct {
	Address  Address // a UDP address, or the path of a Unix socket such as /dev/log
	Facility string  // in lower case, as "daemon"
	Level    slog.Level
}

// facilities are ZConfig's names.
func facilities() map[string]syslog.Priority {
	return map[string]syslog.Priority{
		"kern": syslog.LOG_KERN, "user": syslog.LOG_USER, "mail": syslog.LOG_MAIL, "daemon": syslog.LOG_DAEMON,
		"auth": syslog.LOG_AUTH, "syslog": syslog.LOG_SYSLOG, "lpr": syslog.LOG_LPR, "news": syslog.LOG_NEWS,
		"uucp": syslog.LOG_UUCP, "cron": syslog.LOG_CRON, "authpriv": syslog.LOG_AUTHPRIV, "ftp": syslog.LOG_FTP,
		"local0": syslog.LOG_LOCAL0, "local1": syslog.LOG_LOCAL1, "local2": syslog.LOG_LOCAL2, "local3": syslog.LOG_LOCAL3,
		"local4": syslog.LOG_LOCAL4, "local5": syslog.LOG_LOCAL5, "local6": syslog.LOG_LOCAL6, "local7": syslog.LOG_LOCAL7,
	}
}

// syslogConn is a connection to a system's log, made when there is something to log: that
// log may start later than we.
type syslogConn struct {
	target SyslogTarget
	mu     sync.Mutex
	writer *syslog.Writer // nil until then; it connects again by itself
}

func (c *syslogConn) open() (*syslog.Writer, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.writer != nil {
		return c.writer, nil
	}
	network := "udp"
	if c.target.Address.Path != "" {
		network = "unixgram"
	}
	w, err := syslog.Dial(network, c.target.Address.String(), facilities()[c.target.Facility]|syslog.LOG_INFO, "zeoraid")
	if err != nil {
		return nil, err
	}
	c.writer = w
	return w, nil
}

func (c *syslogConn) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.writer == nil {
		return nil
	}
	return c.writer.Close()
}

// severity writes lines of one severity.
type severity struct {
	conn *syslogConn
	send func(*syslog.Writer, string) error
}

func (s severity) Write(line []byte) (int, error) {
	w, err := s.conn.open()
	if err == nil {
		err = s.send(w, string(line))
	}
	if err != nil {
		return 0, err
	}
	return len(line), nil
}

// bySeverity has a handler for each severity, as the text of a record does not tell it.
type bySeverity struct {
	level                      slog.Level
	debug, info, warning, fail slog.Handler
}

func newBySeverity(c *syslogConn, level slog.Level) bySeverity {
	text := func(send func(*syslog.Writer, string) error) slog.Handler {
		return slog.NewTextHandler(io.Writer(severity{c, send}), &slog.HandlerOptions{Level: level,
			ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
				if len(groups) == 0 && (a.Key == slog.TimeKey || a.Key == slog.LevelKey) {
					return slog.Attr{} // the system's log has both
				}
				return a
			}})
	}
	return bySeverity{level, text((*syslog.Writer).Debug), text((*syslog.Writer).Info), text((*syslog.Writer).Warning), text((*syslog.Writer).Err)}
}

func (h bySeverity) Enabled(_ context.Context, level slog.Level) bool { return level >= h.level }

func (h bySeverity) Handle(ctx context.Context, r slog.Record) error {
	switch {
	case r.Level >= slog.LevelError:
		return h.fail.Handle(ctx, r)
	case r.Level >= slog.LevelWarn:
		return h.warning.Handle(ctx, r)
	case r.Level >= slog.LevelInfo:
		return h.info.Handle(ctx, r)
	}
	return h.debug.Handle(ctx, r)
}

func (h bySeverity) WithAttrs(attrs []slog.Attr) slog.Handler {
	return h.each(func(one slog.Handler) slog.Handler { return one.WithAttrs(attrs) })
}

func (h bySeverity) WithGroup(name string) slog.Handler {
	return h.each(func(one slog.Handler) slog.Handler { return one.WithGroup(name) })
}

func (h bySeverity) each(with func(slog.Handler) slog.Handler) slog.Handler {
	return bySeverity{h.level, with(h.debug), with(h.info), with(h.warning), with(h.fail)}
}
