package remote

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// The request would otherwise run as the adoption after a verification.
func TestRequestOfALeaderThatIsTooOldIsRefused(t *testing.T) {
	t.Parallel()
	var a Adoption
	if err := json.Unmarshal([]byte(`{"Inherit":"{\"Size\":0}","Copied":true}`), &a); err != nil {
		t.Fatal(err)
	}
	keeper := mirrorfixture.StubKeeper(func(context.Context) error {
		t.Error("the request has reached the backend")
		return nil
	})
	_, err := a.execute(t.Context(), keeper)
	if want := "the leader runs 0.7.0 or earlier; upgrade all hosts to 0.10.0 first, one release at a time"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %q", err, want)
	}
}
