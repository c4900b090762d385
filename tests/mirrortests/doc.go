// Package mirrortests holds the black-box tests of the mirror. They form one package because they
// share fixtures. Most run in simulated time over in-memory backends; see package mirrorfixture.
//
// To measure coverage, pass -coverpkg with the root package.
package mirrortests
