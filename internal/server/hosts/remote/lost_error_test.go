package remote

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// Otherwise the leader turns to a backend without sums, which serves the same damage.
func TestRefusalOfLostDataKeepsItsKindBetweenHosts(t *testing.T) {
	sent, err := json.Marshal(encodeError(&heal.ConfinedError{Err: errors.New("damaged"), Lost: true}))
	var received wireError
	if err := errors.Join(err, json.Unmarshal(sent, &received)); err != nil {
		t.Fatal(err)
	}
	if !heal.IsLost(received.decode()) {
		t.Errorf("%s is decoded as another kind of error", sent)
	}
}
