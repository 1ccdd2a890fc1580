package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

// A history with less than this of anything shows nothing.
var enough = counts{writes: 200, reads: 200, pastReads: 5, events: 1000, members: 3}

// counts has what was answered, and the writes that were not.
type counts struct{ writes, reads, pastReads, events, members, failedWrites int }

func judge(logger *zap.Logger, arguments []string) error {
	flags := flag.NewFlagSet("judge", flag.ExitOnError)
	timeout := flags.Duration("timeout", 2*time.Minute, "time for the search for an order")
	_ = flags.Parse(arguments)
	folder := flags.Arg(0)

	var persisted []model.EtcdRequest
	reports, reportsErr := report.LoadClientReports(folder)
	detail, detailErr := report.LoadTrafficDetail(folder)
	encoded, persistedErr := os.ReadFile(filepath.Join(folder, "persisted.json"))
	if err := errors.Join(reportsErr, detailErr, persistedErr, json.Unmarshal(encoded, &persisted)); err != nil {
		return err
	}

	n := count(reports)
	fmt.Printf("%d writes, %d failed writes, %d reads, %d reads of the past, %d events, from %d members\n",
		n.writes, n.failedWrites, n.reads, n.pastReads, n.events, n.members)
	if n.writes < enough.writes || n.reads < enough.reads || n.pastReads < enough.pastReads ||
		n.events < enough.events || n.members < enough.members {
		return fmt.Errorf("the history is too thin: it needs %+v", enough)
	}

	config := validate.Config{ExpectRevisionUnique: detail.ExpectUniqueRevision}
	result := check(logger, config, reports, persisted, *timeout)
	if order := result.Linearization; order.Status == validate.Failure {
		_ = porcupine.VisualizePath(order.Model, order.Info, filepath.Join(folder, "history.html"))
	}
	if err := result.Error(); err != nil {
		return err
	}
	// etcd's result has no error for a check that it has left out.
	for _, each := range []validate.Result{result.Linearization.Result, result.Watch, result.Serializable} {
		if each.Status != validate.Success {
			return errors.New("a check has not run")
		}
	}
	fmt.Println("passed: linearization, watch, serializable")
	return nil
}

// check runs etcd's checks, once it has settled revocations and removed failures without effect.
func check(
	logger *zap.Logger, config validate.Config, reports []report.ClientReport, persisted []model.EtcdRequest,
	timeout time.Duration,
) validate.RobustnessResult {
	settleRevocations(reports)
	removeFailuresWithoutEffect(reports, persisted)
	return validate.ValidateAndReturnVisualize(logger, config, reports, persisted, timeout)
}

// settleRevocations counts a revocation that finds no lease as applied, so the lease must be gone when the call returns.
// The call may have revoked the lease itself, because etcd's client repeats a revocation whose answer is lost.
func settleRevocations(reports []report.ClientReport) {
	for _, client := range reports {
		for i, operation := range client.KeyValue {
			request, failure := operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse).Error
			if request.Type == model.LeaseRevoke && failure == rpctypes.ErrLeaseNotFound.Error() {
				client.KeyValue[i].Output = model.MaybeEtcdResponse{Persisted: true}
			}
		}
	}
}

// removeFailuresWithoutEffect removes what the search would try at every later place, in every combination. etcd's own
// patch keeps a lost transaction if any other has deleted one of its keys. No bad history can pass by this, because to
// have no effect is one of the outcomes that the model allows a failed request.
func removeFailuresWithoutEffect(reports []report.ClientReport, persisted []model.EtcdRequest) {
	logged := map[model.PutOptions]bool{}
	for _, request := range persisted {
		if request.Type == model.Txn {
			for _, operation := range request.Txn.AllOperations() {
				logged[operation.Put] = true
			}
		}
	}
	isLostPut := func(operation model.EtcdOperation) bool {
		return len(persisted) > 0 && operation.Type == model.PutOperation && !logged[operation.Put]
	}
	for i := range reports {
		reports[i].KeyValue = slices.DeleteFunc(reports[i].KeyValue, func(operation porcupine.Operation) bool {
			request, failure := operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse).Error
			switch request.Type {
			case model.Txn:
				return failure != "" && slices.ContainsFunc(request.Txn.AllOperations(), isLostPut)
			case model.LeaseGrant:
				return failure != ""
			}
			return false
		})
	}
}

func count(reports []report.ClientReport) (n counts) {
	members := map[model.MemberID]bool{}
	for _, client := range reports {
		n.events += client.WatchEventCount()
		for _, operation := range client.KeyValue {
			request, response := operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse)
			switch failed := response.Error != ""; {
			case request.Type == model.Txn && failed:
				n.failedWrites++
			case request.Type == model.Txn && !response.Txn.Failure:
				n.writes++
			case request.Type == model.Range && !failed && request.Range.Revision != 0:
				n.pastReads++
			case request.Type == model.Range && !failed:
				n.reads++
				members[response.MemberID] = true
			}
		}
	}
	n.members = len(members)
	return n
}
