package admin

import (
	"net/http"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// StartupTask is a long step of a start or a takeover, such as the rebuilding of an index or a restore.
type StartupTask struct {
	Title string    `json:"title"` // for display, such as "indexing /srv/a/Data.fs"
	Since time.Time `json:"since"`
	// Done is the estimated fraction of the step that is complete, and Left the time that the rest will
	// take. Each is 0 if it is unknown.
	Done float64          `json:"done"`
	Left storage.Duration `json:"left_ns"`
}

// String returns the title, followed by the estimates that are known.
func (t StartupTask) String() string { return present.Task(t.Title, t.Done, time.Duration(t.Left)) }

func (s *Server) startupTasks() (tasks []StartupTask) {
	if opening.Args(&s.cfg).Startup == nil {
		return nil
	}
	for _, e := range opening.Args(&s.cfg).Startup.Estimates() {
		tasks = append(tasks, StartupTask{oneLine(e.Title), e.Since.UTC(), e.Done, storage.Duration(e.Left)})
	}
	return tasks
}

// isStarting reports whether s stands in for the Server of a standalone process that is not serving yet.
func (s *Server) isStarting() bool {
	return opening.Args(&s.cfg).Startup != nil && s.cfg.Cluster == nil
}

// whileStarting lets own serve the page and the liveness probe. Everything else fails, as it would
// without a listener, so that no script takes a status without mirrors for the end of the start.
func (s *Server) whileStarting(own http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		text := "the server is starting"
		switch path := r.URL.Path; {
		case path == "/", path == "/healthz", strings.HasPrefix(path, "/page/"):
			own.ServeHTTP(w, r)
		case isMonitoring(r): // these must reveal no paths
			http.Error(w, text, http.StatusServiceUnavailable)
		default:
			for _, t := range s.startupTasks() {
				text += "; " + t.String()
			}
			reject(w, http.StatusServiceUnavailable, Failure{Kind: KindUnavailable, Text: text})
		}
	})
}

// addStartup adds the tasks of a start or a takeover to the view of a server without mirrors.
func (s *Server) addStartup(v *pageView, st Status) {
	var tasks []StartupTask
	if s.isStarting() {
		v.Starting = true
		v.Tone = present.Busy
		v.Title = "Starting"
		tasks = s.startupTasks()
	} else if st.Cluster != nil {
		tasks = st.Cluster.Startup
	}
	for _, t := range tasks {
		w := newTask(capitalize(t.Title), t.Since, t.Done, t.Left)
		w.Text = "in progress"
		if t.Done > 0 {
			w.Text = present.Percent(t.Done) + " done"
		}
		v.Startup = append(v.Startup, w)
	}
}
