package filefixture

import (
	"math/rand/v2"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

// EnvStates sets the number of crash states for each workload of TestCrashCampaign. Any value also
// runs the other campaigns of crashes, faults and damage at full size instead of on a sample.
const EnvStates = "RAIDSTORAGE_CRASH_STATES"

// Sized returns full if EnvStates is set, and otherwise quick.
func Sized(full, quick int) int {
	if os.Getenv(EnvStates) != "" {
		return full
	}
	return quick
}

// Sampler returns a function that selects the cases of a campaign: all of them at full size, and
// otherwise a seeded choice of one in n.
func Sampler(t testing.TB, n int) func() bool {
	n = Sized(1, n)
	random := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	return func() bool { return random.IntN(n) == 0 }
}
