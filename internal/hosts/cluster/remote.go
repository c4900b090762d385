package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"time"

	"github.com/zeoraid/raidstorage/internal/hosts/remote"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Lender exports one local backend to the leader of the latest term, and fences all earlier
// leaders. The backend stays open across terms, because opening a large file is slow.
//
// Failover is safe because [Lender.Lend] returns only when no request of an earlier leader can take
// effect any more, however late it arrives.
type Lender struct {
	exporter *remote.Exporter
}

// NewLender returns a Lender for the storage that open returns. open follows the contract of
// [storage.Backend.Open], and is first called when a leader requests the backend. The caller
// must close the Lender.
func NewLender(open func(context.Context) (storage.Storage, error)) *Lender {
	if open == nil { // or the first leader's request would crash this host
		open = func(context.Context) (storage.Storage, error) {
			return nil, &storage.InvalidError{Op: "export backend", Reason: "NewLender was given no open function"}
		}
	}
	return &Lender{remote.NewExporter(open)}
}

// Lend returns the backend for the leader of term, which runs on this host. Leaders on other hosts
// use [Borrow]. ctx is the context passed to [storage.Backend.Open].
//
// Lend returns a [*storage.DeposedError] if it has seen a higher term, and a [*TwoLeadersError]
// if another host has claimed the same term. Otherwise it revokes all earlier sessions: it aborts
// voted transactions, and waits until those that had begun to finish are durable or have failed.
//
// Before it uses the backend, the leader must check with [Term.Confirm] that its term is still
// current, because a host that has restarted does not remember earlier terms.
//
// The returned storage has all capabilities of the backend. Closing it ends the session and leaves
// the backend open. If the same term calls Lend again after it has modified the backend, its mirror
// has abandoned the storage after a fault, so the backend is closed and reopened.
func (l *Lender) Lend(ctx context.Context, term uint64) (storage.Storage, error) {
	s, err := l.exporter.Export(ctx, term)
	if two, ok := errors.AsType[*remote.TwoLeadersError](err); ok {
		return nil, (*TwoLeadersError)(two)
	}
	return s, err
}

// Release fences earlier leaders like [Lender.Lend], and closes the backend, so that the leader of term, which
// runs on this host, can replace its files. The next request opens it again.
func (l *Lender) Release(ctx context.Context, term uint64) error {
	return l.exporter.Release(ctx, term)
}

// Hold returns the backend for reads on this host, or nil if it is not open, or is being truncated or
// packed. valid reports that it has only been appended to since. The backend may lack transactions,
// and may hold some that were never acknowledged: only the leader knows what may be read from it.
func (l *Lender) Hold() (backend storage.Storage, valid func() bool) { return l.exporter.Hold() }

// Appended returns the latest transaction that a leader has begun to finish on the backend, or 0. It
// shows whether the leader uses this backend or another one of the same name. It does not block.
func (l *Lender) Appended() storage.TID { return l.exporter.Appended() }

// Close revokes the current session and closes the backend.
func (l *Lender) Close() error { return l.exporter.Close() }

// TwoLeadersError reports that two hosts claim to lead in the same term. A [Seat] grants each term
// to only one host, so the hosts must be using different election services.
type TwoLeadersError struct{ Term uint64 }

func (e *TwoLeadersError) Error() string { return (*remote.TwoLeadersError)(e).Error() }

// PortConfig configures a [Port].
type PortConfig struct {
	// Lender returns the exporter of the backend named MIRROR/BACKEND, or nil if this host has no
	// such backend. It is called for each connection, so its results may change. If Lender
	// itself is nil, the host exports no backend.
	Lender func(member string) *Lender
	// Server configures how backends are served: the memory limits, the temporary directories by
	// backend name, and the logger. Its Storages field is replaced by the exported backend.
	Server zeoserver.Config
	// Status returns the status of this host for [FetchStatus]. If it is nil, such requests are
	// refused.
	Status func() ([]byte, error)
	// Answer answers a question from [Ask] with one line of less than 2000 bytes. If serve is not nil, it
	// then gets the connection, which is closed when it returns. If Answer is nil, questions are refused.
	Answer func(ctx context.Context, question string) (answer string, serve func(net.Conn))
}

// Port is the cluster port of a host. It exports the host's backends to leaders on other hosts,
// which connect with [Borrow]. Any peer that can connect can write to the backends, so listen on a
// private network, or use TLS with client certificates.
type Port struct {
	server *remote.Server
}

// NewPort returns a new Port. The caller must close it before closing its Lenders.
func NewPort(cfg PortConfig) *Port {
	exporter := func(backend string) *remote.Exporter {
		if cfg.Lender == nil {
			return nil
		}
		if l := cfg.Lender(backend); l != nil {
			return l.exporter
		}
		return nil
	}
	return &Port{remote.NewServer(remote.ServerConfig{Exporter: exporter, ZEO: cfg.Server, Status: cfg.Status, Answer: cfg.Answer})}
}

// Serve accepts connections on l until [Port.Close] is called, which closes l and makes Serve
// return nil. Otherwise it returns the error from l. For TLS, pass a listener from
// [crypto/tls.NewListener].
func (p *Port) Serve(l net.Listener) error { return p.server.Serve(l) }

// Shutdown refuses new votes, waits until the transactions that have voted on this host's backends
// have ended, and then closes the Port. The leader may have passed those votes on to its clients,
// and may need this host for its quorum. If ctx ends first, Shutdown aborts them and returns ctx's
// error.
func (p *Port) Shutdown(ctx context.Context) error { return p.server.Shutdown(ctx) }

// Close closes all connections and waits for the transactions that had begun to finish.
func (p *Port) Close() error { return p.server.Close() }

// BorrowOptions specifies the remote backend that [Borrow] connects to.
type BorrowOptions struct {
	Address string // host:port of the remote host's [Port]
	Peer    string // the name of that host, for messages
	Member  string // the backend, as MIRROR/BACKEND
	Host    string // the name of this host, the leader
	Term    uint64 // the leader's term

	// Confirm checks that the term is still current, like [Term.Confirm]. It is called for each
	// connection, after the remote host has fenced all earlier leaders, because a host that has
	// restarted does not remember earlier terms.
	Confirm func(context.Context) error

	// TLS configures encrypted connections. Nil means plain TCP. If ServerName is empty, the host
	// of Address is verified.
	TLS *tls.Config
	// Silence is how long the remote host may be unresponsive before the backend is considered
	// lost. The default is 3 s.
	Silence time.Duration
	// Client holds the remaining connection settings: sizes, directories, the logger and the
	// dialer.
	Client zeoclient.Options
}

// Borrow connects the leader of a term to a backend on another host. The storage supports
// everything that a ZEO server does. Further capabilities depend on the backend and on the version
// of its host; test for them with [storage.Can].
//
// ctx is the context passed to [storage.Backend.Open]. Borrow returns a
// [*storage.DeposedError] if a later term has begun.
func Borrow(ctx context.Context, o BorrowOptions) (storage.Storage, error) {
	return remote.Dial(ctx, remote.DialOptions(o))
}

// FetchStatus returns the result of PortConfig.Status of the [Port] at address. A nil secure means
// plain TCP. It waits no longer than ctx lasts.
func FetchStatus(ctx context.Context, address string, secure *tls.Config) ([]byte, error) {
	return remote.FetchStatus(ctx, address, secure)
}

// Ask sends one line to PortConfig.Answer of the [Port] at address, and returns the answer and the
// connection, which the caller must close. A nil secure means plain TCP. ctx applies until Ask returns.
func Ask(ctx context.Context, address string, secure *tls.Config, question string) (string, net.Conn, error) {
	return remote.Ask(ctx, address, secure, question)
}
