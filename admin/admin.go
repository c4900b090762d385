package admin

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/process/adminctl"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Config configures a [Server]. Zero values select the defaults.
type Config struct {
	// Mirrors maps the names under which mirrors are served to the mirrors. The caller closes them after
	// [Server.Shutdown].
	Mirrors map[string]*raidstorage.Mirror
	// Monitors maps mirror names to their monitors, which supply the disk usage of the backends. The
	// caller closes them too.
	Monitors map[string]*monitor.Monitor
	// Schedulers is config.Opened.Schedulers, with a config.PackScheduler for each mirror, or nil.
	// The caller closes them too.
	Schedulers map[string]*autopack.Scheduler
	// Server returns the ZEO server's status for each storage. It is nil if there is no ZEO server.
	Server func() map[string]zeoserver.Status
	// ZEO supplies the clients and conflicts. If it is nil, those routes are not supported.
	ZEO ZEOServer
	// ZEOAddress is an address of the ZEO server, for the commands that the page suggests. It may be empty.
	ZEOAddress string
	// StateDirs maps mirror names to existing directories, in which the Server keeps the history of their
	// sizes. Without one, that history is lost at Shutdown. In a cluster, set it for the permanent Server.
	StateDirs map[string]string
	// Backups returns the status of the named mirror's continuous backups. It may be nil.
	Backups func(mirror string) []Backup
	// Notes returns [Status.Notes]. It may be nil.
	Notes func() []string
	// Reload applies an edited configuration or, if dryRun is set, only computes the changes. It returns
	// one line per change, also with an error if the changes are known. It is called for one request at
	// a time, and ctx ends after five minutes without progress. If it is nil, reloading is not supported.
	Reload func(ctx context.Context, dryRun bool) (difference []string, err error)
	// Cluster is this host's view of its cluster, or nil if there is no cluster. Host is the name of
	// this host, and Hosts lists all configured hosts. See [Server.Lead].
	Cluster ClusterMember
	Host    string
	Hosts   []string
	// FetchStatus returns [Server.StatusJSON] of another host. A standby uses it when the leader's admin API
	// is local to that machine. If it is nil, such a standby reports only which host is the leader.
	FetchStatus func(ctx context.Context, host string) ([]byte, error)
	// Token, if not empty, is the bearer token that every POST must send in the Authorization header.
	// So must a GET whose response can contain personal data.
	Token string
	// TLS, if not nil, makes [Server.Serve] accept HTTPS beside plain HTTP. Over TCP, only the status, the probes
	// and the metrics then work without it. If its ClientAuth requests client certificates, it must verify
	// them, and all other routes require one.
	TLS *tls.Config
	// Logger records each operation with its caller and outcome, under the message "audit". If it is nil,
	// nothing is logged.
	Logger *slog.Logger
	// WriteTimeout is how long a client may take to read one line of progress before it is disconnected.
	// The default is 10 s.
	WriteTimeout time.Duration
	// MaxRequests limits concurrent POST requests and, separately, all other concurrent requests.
	// Requests beyond the limit are rejected. The default is 64.
	MaxRequests int
	// MaxConnections limits the connections that [Server.Serve] keeps open; it does not apply to
	// [Server.Handler]. At the limit, the connection that has been idle longest is closed. The default
	// is 4 * MaxRequests.
	MaxConnections int
	// Clock returns the current time. The default is [time.Now].
	Clock func() time.Time

	serverArgs //lint:ignore U1000 opening.Args finds it by its method
}

// serverArgs holds what only the zeoraid server sets.
type serverArgs = opening.Hidden[adminctl.Process]

// Limits of requests.
const (
	maxBody       = 16 << 10
	maxHeader     = 16 << 10
	headerTimeout = 10 * time.Second
	readTimeout   = 30 * time.Second
	idleTimeout   = 2 * time.Minute
)

// Server serves the admin API. Its methods are safe for concurrent use.
type Server struct {
	privateLink //lint:ignore U1000 the zeoraid server uses it through opening.Private

	cfg            Config                                 // immutable after New, which moves its mirrors to the next field
	mirrors        atomic.Pointer[map[string]mirrorEntry] // replaced with mu held
	handler        http.Handler
	mux            *http.ServeMux         // the routes, without the middleware and forwarding of handler
	termServer     atomic.Pointer[Server] // see Lead
	http           *http.Server
	registry       *prometheus.Registry
	assets         *assets
	growth         *growthLogs
	delegate       bool        // it serves a term, and shares growth with the permanent Server; see Lead
	host           string      // the machine's name, shown on the status page
	isPrivate      func() bool // see RequireOperator; may be nil
	started        time.Time
	sampleInterval time.Duration
	verifier       verifier
	counter        clientCounter
	scans          usageScans
	conns          *connections
	refusals       refusalLimit
	postSlots      chan struct{} // semaphore for POST requests, which may take long
	readSlots      chan struct{} // semaphore for all other requests
	deletionSlot   chan struct{} // one transaction is examined at a time, to bound the memory

	ctx  context.Context // parent of all operations; cancelled by Shutdown
	stop context.CancelFunc

	mu        sync.Mutex // guards the fields below
	closing   bool
	recording bool // startRecording has run
	jobs      map[jobKey]*job
	running   sync.WaitGroup // jobs, recorders, client counts and path searches; added to only with mu held and closing false
}

// New returns a Server that is not serving yet; call [Server.Serve] or use [Server.Handler]. It
// returns a [*storage.InvalidError] if cfg is invalid.
func New(cfg Config) (*Server, error) {
	entries := make(map[string]mirrorEntry)
	for name, m := range cfg.Mirrors {
		if name == "" || m == nil {
			return nil, &storage.InvalidError{Op: "admin", Reason: fmt.Sprintf("mirror %q is nil or has an empty name", name)}
		}
		entries[name] = newMirrorEntry(m, cfg.Monitors[name], cfg.Schedulers[name])
	}
	if cfg.WriteTimeout < 0 || cfg.MaxRequests < 0 || cfg.MaxConnections < 0 {
		return nil, &storage.InvalidError{Op: "admin", Reason: "WriteTimeout, MaxRequests and MaxConnections must not be negative"}
	}
	cfg.WriteTimeout = cmp.Or(cfg.WriteTimeout, 10*time.Second)
	cfg.MaxRequests = cmp.Or(cfg.MaxRequests, 64)
	cfg.MaxConnections = cmp.Or(cfg.MaxConnections, 4*cfg.MaxRequests)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	s := &Server{
		cfg:            cfg,
		registry:       prometheus.NewRegistry(),
		verifier:       verifyMirror,
		conns:          newConnections(cfg.MaxConnections),
		postSlots:      make(chan struct{}, cfg.MaxRequests),
		readSlots:      make(chan struct{}, cfg.MaxRequests),
		deletionSlot:   make(chan struct{}, 1),
		jobs:           make(map[jobKey]*job),
		growth:         newGrowthLogs(cfg),
		started:        cfg.Clock(),
		sampleInterval: defaultSampleInterval,
	}
	s.mirrors.Store(&entries)
	s.cfg.Mirrors, s.cfg.Monitors, s.cfg.Schedulers = nil, nil, nil
	s.host, _ = os.Hostname() // the page works without it
	s.ctx, s.stop = context.WithCancel(context.Background())
	if err := s.registerMetrics(); err != nil {
		s.stop()
		return nil, err
	}
	var err error
	if s.assets, err = newAssets(); err != nil {
		s.stop()
		return nil, err
	}
	s.handler = s.routes()
	s.http = &http.Server{
		Handler:           s.handler,
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       readTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeader,
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return s.conns.opened(context.WithValue(ctx, connKey{}, conn), conn)
		},
		ConnState: s.conns.state,
		ErrorLog:  slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelDebug),
	}
	return s, nil
}

// Handler returns a handler for all routes, for use in the caller's own HTTP server. After
// [Server.Shutdown] the handler rejects requests that would change anything.
func (s *Server) Handler() http.Handler { return s.handler }

// Serve accepts connections on l until [Server.Shutdown], then closes l and returns nil. It may be
// called concurrently for several listeners. It logs a warning if l is reachable from other machines
// and requires neither a token nor a certificate.
func (s *Server) Serve(l net.Listener) error {
	if tcp, ok := l.Addr().(*net.TCPAddr); ok && !tcp.IP.IsLoopback() && !s.checksCallers() {
		s.cfg.Logger.Warn("admin API is reachable from other machines without authentication", "address", l.Addr().String(),
			"hint", "any client can disable backends: listen on 127.0.0.1 or a Unix socket, set token-file, or restrict network access to operators")
	}
	s.startRecording()
	if err := s.http.Serve(dualListener{l, s.portTLS()}); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("admin: %w", err)
	}
	return nil
}

func (s *Server) checksCallers() bool {
	return s.cfg.Token != "" || s.requiresCertificate() || s.isPrivate != nil && s.isPrivate()
}

// Shutdown cancels the resyncs, packs and verifications that the Server started, closes the
// listeners, and waits for active requests. If ctx is done first, it closes the connections and
// returns ctx's error.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.closing = true
	s.mu.Unlock()
	s.stop()
	s.conns.stopReading()
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = errors.Join(err, s.http.Close())
	}
	if late := awaitJobs(ctx, s.allJobs()); late != nil {
		return errors.Join(err, late)
	}
	s.running.Wait() // the goroutines are about to exit
	return err
}

// operation is the handler of a POST route.
type operation struct {
	op  Op
	run func(*request)
}

// operations returns all POST routes, by path.
func (s *Server) operations() map[string]operation {
	all := map[string]operation{
		"/disconnect": {OpDisconnect, s.disconnect},
		"/reload":     {OpReload, s.reload},
		leadPath:      {OpLead, s.lead},
		forceLeadPath: {OpLead, s.forceLead},
	}
	for op, run := range map[Op]func(*request){OpRecover: s.recover, OpDisable: s.disable, OpPromote: s.promote, OpDemote: s.demote,
		OpPack: s.pack, OpForget: s.forget, OpRewind: s.rewind, OpVerify: s.verify, OpUsage: s.usage, OpPath: s.path} {
		all["/mirrors/{mirror}/"+string(op)] = operation{op, run}
	}
	return all
}

func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.servePage)
	mux.HandleFunc("GET /page/{file}", s.serveAsset)
	mux.HandleFunc("GET /page/hour", s.serveSeries)
	mux.HandleFunc("GET /status", s.serveStatus)
	mux.HandleFunc("GET /healthz", s.serveHealthz)
	mux.HandleFunc("GET /readyz", s.serveReadyz)
	mux.HandleFunc("GET /servingz", s.serveServingz)
	mux.Handle("GET /metrics", s.metrics())
	for path, v := range s.operations() {
		mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) { s.servePost(w, r, v.op, v.run) })
	}
	mux.HandleFunc("GET /mirrors/{mirror}/usage", s.private(s.getUsage))
	mux.HandleFunc("GET /clients", s.private(s.listClients))
	mux.HandleFunc("GET /conflicts", s.private(s.listConflicts))
	mux.HandleFunc("GET /mirrors/{mirror}/transactions", s.private(s.listTransactions))
	s.mux = mux
	if s.isStarting() {
		return s.guard(s.withIdentity(s.whileStarting(mux)))
	}
	return s.guard(s.withIdentity(s.route(mux)))
}
