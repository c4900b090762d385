package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// private returns the handler of a GET route whose response can contain personal data, such as user
// names and request paths. It requires the token if there is one. answer returns the response,
// which is sent as JSON, or a failure. On a standby, answer runs on the leader or not at all.
func (s *Server) private(answer func(*http.Request) (any, *Failure)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if s.cfg.Token != "" && !s.authenticated(r) {
			reject(w, http.StatusUnauthorized, tokenFailure(r))
			return
		}
		if why, ok := r.Context().Value(notForwardedKey{}).(string); ok {
			reject(w, http.StatusServiceUnavailable, Failure{
				Kind: KindUnavailable,
				Text: why,
				Hint: s.hintTarget(r, "").Complete("run the command on the leader, which zeoraid status shows"),
			})
			return
		}
		v, f := answer(r)
		if f == nil {
			w.Header().Set("Content-Type", "application/json")
			writeJSON(w, v)
			return
		}
		status := http.StatusServiceUnavailable
		switch f.Kind {
		case KindInvalid:
			status = http.StatusBadRequest
		case KindUnsupported:
			status = http.StatusNotImplemented
		}
		reject(w, status, *f)
	}
}

// limitOf returns the query parameter limit, or standard if it is absent.
func limitOf(query url.Values, standard, most int) (int, *Failure) {
	text := query.Get("limit")
	if text == "" {
		return standard, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > most {
		return 0, &Failure{Kind: KindInvalid, Text: fmt.Sprintf("limit must be 1 to %d, not %.20q", most, text)}
	}
	return n, nil
}

// get fetches a private route and decodes the response as a T. It returns a [*Failure] if the
// server rejects the request, and otherwise an [*UnreachableError] or ctx's error.
func get[T any](ctx context.Context, c Client, path string, query url.Values) (*T, error) {
	v := new(T)
	var rejected *Failure
	err := c.roundTrip(ctx, http.MethodGet, path+"?"+query.Encode(), nil, func(r *http.Response, _ func()) error {
		if r.StatusCode == http.StatusOK {
			err := json.NewDecoder(io.LimitReader(r.Body, maxStatus)).Decode(v)
			if errtype.Is[*json.SyntaxError](err) || errtype.Is[*json.UnmarshalTypeError](err) {
				return &wrongServerError{server: describeWebServer(r)}
			}
			return err
		}
		err := responseError(r)
		if rejected, _ = err.(*Failure); rejected == nil {
			rejected = missingRoute(r, path)
		}
		if rejected != nil {
			return nil
		}
		return err
	})
	if rejected != nil {
		return nil, rejected
	}
	if err != nil {
		return nil, err
	}
	return v, nil
}

// missingRoute returns a failure if r comes from a Server that is older than the requested route.
func missingRoute(r *http.Response, path string) *Failure {
	if r.StatusCode != http.StatusNotFound || r.Header.Get("Content-Security-Policy") != contentSecurityPolicy ||
		r.Header.Get("Content-Type") == "application/json" {
		return nil
	}
	return &Failure{
		Kind: KindUnsupported,
		Text: "the server does not support " + plaintext.Line(path),
		Hint: "upgrade the server; in a cluster, upgrade the leader",
	}
}
