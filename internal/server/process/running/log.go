package running

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"log/syslog"
	"os"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/logwriter"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// LogOutput holds the open destinations of a log.
type LogOutput struct {
	files   []*rotatingFile
	syslogs []*syslogConn
}

// OpenLog opens the destinations of the log. stdout and stderr are the writers for the paths STDOUT and
// STDERR. The caller must close the [LogOutput] when it has finished logging. If the disk of a log file hangs,
// its messages go to stderr until the file is open. process, unless it is nil, accesses the files.
func OpenLog(l config.Log, process *fileproc.Process, stdout, stderr io.Writer) (*slog.Logger, *LogOutput, error) {
	files := l.Files
	if len(files)+len(l.Syslogs) == 0 {
		files = []config.LogFile{{Path: "STDERR", Level: config.AllLevels}}
	}
	out := &LogOutput{}
	stdout, stderr = logwriter.New(stdout), logwriter.New(stderr)
	var handlers []slog.Handler
	for _, f := range files {
		w := stderr
		switch {
		case f.Path == "STDOUT":
			w = stdout
		case !f.Standard():
			file, err := openRotating(f, process, stderr)
			if err != nil {
				return nil, nil, errors.Join(err, out.Close())
			}
			out.files = append(out.files, file)
			w = logwriter.New(file)
		}
		opts := &slog.HandlerOptions{Level: max(l.Level, f.Level)}
		if f.JSON {
			handlers = append(handlers, slog.NewJSONHandler(w, opts))
		} else {
			handlers = append(handlers, slog.NewTextHandler(w, opts))
		}
	}
	for _, target := range l.Syslogs {
		c := &syslogConn{target: target}
		out.syslogs = append(out.syslogs, c)
		handlers = append(handlers, newSyslogHandler(c, max(l.Level, target.Level)))
	}
	if len(handlers) == 1 {
		return slog.New(handlers[0]), out, nil
	}
	return slog.New(slog.NewMultiHandler(handlers...)), out, nil
}

// backendLogger returns the logger for the storage of backend v.
func backendLogger(logger *slog.Logger, v config.Storage) *slog.Logger {
	if _, isMirror := v.Kind.(*config.Mirror); isMirror { // its records name its own backends
		return logger.With("nested", v.Name)
	}
	return cmdline.WithBackend(logger, v.Name)
}

// Reopen reopens the log files. Call it after they have been renamed, for example by logrotate.
func (o *LogOutput) Reopen() error {
	var errs []error
	for _, f := range o.files {
		errs = append(errs, f.guard.Release(f.reopen))
	}
	return errors.Join(errs...)
}

// Close closes the destinations. Later messages to log files are lost.
func (o *LogOutput) Close() error {
	var errs []error
	for _, f := range o.files {
		errs = append(errs, f.guard.Release(f.close))
	}
	for _, c := range o.syslogs {
		errs = append(errs, diskguard.New("").Release(c.close)) // it waits for a write that hangs
	}
	return errors.Join(errs...)
}

// rotatingFile is a log file that is rotated by size.
type rotatingFile struct {
	cfg    config.LogFile
	stderr io.Writer // receives the lines until opened is set
	opened atomic.Bool
	guard  *diskguard.Guard // for reopening and closing
	slot   chan struct{}    // one slot, held across file operations; guards the fields below
	disk   *fileproc.Process
	file   *fileproc.File // nil when closed
	size   int64
}

func openRotating(cfg config.LogFile, disk *fileproc.Process, stderr io.Writer) (*rotatingFile, error) {
	f := &rotatingFile{cfg: cfg, stderr: stderr, disk: disk, guard: diskguard.New(cfg.Path), slot: make(chan struct{}, 1)}
	err := f.guard.Do(context.Background(), diskguard.OptionalTimeout, func() error {
		f.slot <- struct{}{}
		defer func() { <-f.slot }()
		err := f.openLocked()
		f.opened.Store(err == nil)
		return err
	})
	if errtype.Is[*diskguard.HungError](err) {
		fmt.Fprintf(stderr, "%v; logging to standard error until the file is open\n", err)
		return f, nil
	}
	return f, err
}

func (f *rotatingFile) openLocked() error {
	if info, err := f.disk.Stat(f.cfg.Path); err == nil && !info.Mode.IsRegular() {
		f.disk = nil // a path such as /dev/stdout means something else in another process
	}
	file, err := f.disk.OpenFile(f.cfg.Path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("log file: %w", err)
	}
	info, err := file.Stat()
	if err != nil {
		return errors.Join(fmt.Errorf("log file: %w", err), file.Close())
	}
	f.file, f.size = file, info.Size
	return nil
}

// Write appends one line of the log.
func (f *rotatingFile) Write(line []byte) (int, error) {
	if !f.opened.Load() {
		return f.stderr.Write(line)
	}
	f.slot <- struct{}{}
	defer func() { <-f.slot }()
	if f.file == nil {
		return 0, fs.ErrClosed
	}
	var rotated error
	if f.cfg.MaxBytes > 0 && f.size > 0 && f.size+int64(len(line)) > f.cfg.MaxBytes {
		if rotated = f.rotateLocked(); rotated != nil {
			f.size = 0 // a retry at every line would quickly push out all older files
		}
	}
	n, err := f.file.Write(line) // if rotation has failed, keep writing to the old file
	if errors.Is(err, fileproc.ErrExited) && f.openLocked() == nil {
		n, err = f.file.Write(line)
	}
	f.size += int64(n)
	return n, errors.Join(err, rotated)
}

// rotateLocked shifts the numbered files and starts a new one. On error, the current file stays
// open.
func (f *rotatingFile) rotateLocked() error {
	name := func(i int) string {
		if i == 0 {
			return f.cfg.Path
		}
		return fmt.Sprintf("%s.%d", f.cfg.Path, i)
	}
	for i := f.cfg.OldFiles - 1; i >= 0; i-- {
		if err := f.disk.Rename(name(i), name(i+1)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return f.replaceLocked()
}

// replaceLocked reopens the path. On error, the current file stays open.
func (f *rotatingFile) replaceLocked() error {
	old := f.file
	if err := f.openLocked(); err != nil {
		return err
	}
	return old.Close()
}

func (f *rotatingFile) reopen() error {
	f.slot <- struct{}{}
	defer func() { <-f.slot }()
	if f.file == nil {
		return fs.ErrClosed
	}
	return f.replaceLocked()
}

func (f *rotatingFile) close() error {
	f.slot <- struct{}{}
	defer func() { <-f.slot }()
	if f.file == nil {
		return nil
	}
	err := f.file.Close()
	f.file = nil
	return err
}

// syslogConn is a connection to syslog. It is dialed at the first message, because syslog may start
// after this server.
type syslogConn struct {
	target config.SyslogTarget
	mu     sync.Mutex
	writer *syslog.Writer // nil before the first message; it reconnects by itself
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
	w, err := syslog.Dial(network, c.target.Address.String(), config.Facilities()[c.target.Facility]|syslog.LOG_INFO, "zeoraid")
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

// Write sends a message of a [severityWriter].
func (c *syslogConn) Write(message []byte) (int, error) {
	w, err := c.open()
	if err != nil {
		return 0, err
	}
	send := w.Debug
	switch syslog.Priority(message[0]) {
	case syslog.LOG_INFO:
		send = w.Info
	case syslog.LOG_WARNING:
		send = w.Warning
	case syslog.LOG_ERR:
		send = w.Err
	}
	return len(message), send(string(message[1:]))
}

// severityWriter puts a byte with the severity before each line.
type severityWriter struct {
	to       io.Writer
	severity syslog.Priority
}

func (s severityWriter) Write(line []byte) (int, error) {
	_, err := s.to.Write(append([]byte{byte(s.severity)}, line...))
	return len(line), err
}

// syslogHandler has one handler per severity, because the formatted text does not carry the level.
type syslogHandler struct {
	level                      slog.Level
	debug, info, warning, fail slog.Handler
}

func newSyslogHandler(c *syslogConn, level slog.Level) syslogHandler {
	queue := logwriter.New(c) // one for all severities, so that only one message waits
	text := func(severity syslog.Priority) slog.Handler {
		return slog.NewTextHandler(severityWriter{queue, severity}, &slog.HandlerOptions{Level: level,
			ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
				if len(groups) == 0 && (a.Key == slog.TimeKey || a.Key == slog.LevelKey) {
					return slog.Attr{} // syslog records both itself
				}
				return a
			}})
	}
	return syslogHandler{level, text(syslog.LOG_DEBUG), text(syslog.LOG_INFO), text(syslog.LOG_WARNING), text(syslog.LOG_ERR)}
}

func (h syslogHandler) Enabled(_ context.Context, level slog.Level) bool { return level >= h.level }

func (h syslogHandler) Handle(ctx context.Context, r slog.Record) error {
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

func (h syslogHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return h.each(func(one slog.Handler) slog.Handler { return one.WithAttrs(attrs) })
}

func (h syslogHandler) WithGroup(name string) slog.Handler {
	return h.each(func(one slog.Handler) slog.Handler { return one.WithGroup(name) })
}

func (h syslogHandler) each(with func(slog.Handler) slog.Handler) slog.Handler {
	return syslogHandler{h.level, with(h.debug), with(h.info), with(h.warning), with(h.fail)}
}
