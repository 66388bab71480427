"""Random histories of a ledger, with pilots that reconnect or leave, and dispatchers that are replaced."""

from collections import Counter
from dataclasses import dataclass, field, replace
from itertools import count
from math import inf

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from coterie.features.items.ledger.hosts import LATENESS_S_MAX, Hosts
from coterie.features.items.ledger.leases import Step, Verdict
from coterie.features.items.ledger.ledger import Ledger
from coterie.lists.plan import Plan

MACHINES = ("a", "b", "c")
LANES = 2
machines = st.sampled_from(MACHINES)
plans = st.builds(
    Plan,
    total=st.integers(1, 24),
    jobs=st.sampled_from((0, 1, 3)),
    rate=st.sampled_from((0.0, 0.0, 2.0)),
    retries=st.integers(0, 2),
    batch_size=st.integers(1, 5),
    is_grouped=st.booleans(),
    host_rate=st.sampled_from((0.0, 1.0)),
).map(lambda plan: replace(plan, host_rate=0.0) if plan.is_grouped else plan)
HOSTS = 3
input_keys = st.sampled_from((0, 1, "large", "other"))


@dataclass
class Pilot:
    leases: dict = field(default_factory=dict)
    """What each lane is running."""
    requests: dict = field(default_factory=dict)


class History(RuleBasedStateMachine):
    @initialize(plan=plans, inputs=st.dictionaries(st.integers(0, 23), input_keys))
    def start(self, plan, inputs):
        self.inputs = {start: key for start, key in inputs.items() if start < plan.total}
        self.plan = plan
        self.total = plan.total
        self.ledger = Ledger(plan, bytes(plan.total), hosts=self.index_hosts(bytes(plan.total)), inputs=self.inputs)
        self.now = 0.0
        self.host_starts_at = [-inf] * HOSTS
        self.next_start_at = -inf
        self.numbers = count()
        self.results = Counter()
        self.pilots = {machine: Pilot() for machine in MACHINES}
        for machine in MACHINES:
            self.join(machine)
        self.assign()

    def index_hosts(self, is_finished):
        if not self.plan.host_rate:
            return None
        hosts = Hosts(self.plan.host_rate)
        for position, has_result in enumerate(is_finished):
            hosts.append(str(position % HOSTS), is_fresh=not has_result)
        return hosts

    def join(self, machine):
        pilot = self.pilots[machine]
        self.ledger.join(machine, machine, pilot.leases.values(), self.now)
        self.ledger.offer(machine, LANES, is_ready=True)

    def assign(self):
        for machine, pilot in self.pilots.items():
            for lane in sorted(set(range(LANES)) - pilot.leases.keys()):
                self.ledger.request(machine, lane, pilot.requests.setdefault(lane, next(self.numbers)))
        for machine, lease in self.ledger.assign(self.now):
            assert self.pilots[machine].requests.pop(lease.lane) == lease.request
            assert len(lease.tries) <= self.plan.batch_size
            assert all(attempt.number <= self.plan.retries + 1 for attempt in lease.tries)
            assert not any(self.results[attempt.position] for attempt in lease.tries)
            self.pilots[machine].leases[lease.lane] = lease
            self.ledger.reserve_input(machine)
            for attempt in lease.tries if self.plan.host_rate else ():
                assert self.now >= self.host_starts_at[attempt.position % HOSTS]
                self.host_starts_at[attempt.position % HOSTS] = self.now + 1 / self.plan.host_rate - 2 * LATENESS_S_MAX
            if self.plan.rate and lease.tries:
                assert len(lease.tries) == 1
                assert self.now >= self.next_start_at
                self.next_start_at = self.now + 1 / self.plan.rate - 2 * LATENESS_S_MAX

    def list_running(self):
        return [(machine, lease) for machine, pilot in self.pilots.items() for lease in pilot.leases.values()]

    def report(self, machine, lease, verdicts, *, is_slow=False):
        """The tries after those with `verdicts` are given back, except the first if it `is_slow`."""
        verdicts = dict(zip((attempt.position for attempt in lease.tries), verdicts, strict=False))
        kept = lease.tries[len(verdicts) :][:is_slow]
        closes_group = lease.step is Step.CLOSE_GROUP
        expected = self.ledger.list_possible_results(machine, lease.request, verdicts, closes_group)
        if closes_group:
            results = self.ledger.close_group(machine, lease.request, 0)
        else:
            results = self.ledger.report(machine, lease.request, verdicts, kept[0].position if kept else None, self.now)
        assert {result.position for result in results} == expected
        self.results.update(result.position for result in results)
        del self.pilots[machine].leases[lease.lane]
        if kept:
            self.pilots[machine].leases[lease.lane] = replace(lease, tries=kept)
        elif lease.tries and not verdicts:
            self.next_start_at = -inf

    @precondition(lambda self: self.list_running())
    @rule(
        choice=st.integers(0, 5),
        verdicts=st.lists(st.sampled_from((Verdict.SUCCEEDED, Verdict.FAILED, Verdict.FINAL)), max_size=4),
        is_slow=st.booleans(),
    )
    def end_tries(self, choice, verdicts, is_slow):
        running = self.list_running()
        self.report(*running[choice % len(running)], verdicts, is_slow=is_slow)
        self.assign()

    @rule(verdict=st.sampled_from((Verdict.SUCCEEDED, Verdict.FAILED)))
    def end_all_tries(self, verdict):
        for machine, lease in self.list_running():
            self.report(machine, lease, [verdict] * len(lease.tries))
        self.assign()

    @precondition(lambda self: not self.plan.is_grouped)
    @rule(count=st.integers(1, 4))
    def add_items(self, count):
        self.ledger.extend([f"http://{position % HOSTS}/" for position in range(self.total, self.total + count)])
        self.total += count
        self.assign()

    @precondition(lambda self: self.plan.host_rate)
    @rule(host=st.integers(0, HOSTS - 1))
    def pause_host(self, host):
        self.ledger.pause(str(host), 5, self.now)
        self.host_starts_at[host] = self.now + 5 - 1e-6

    @rule(seconds=st.sampled_from((0.01, 0.5, 100)))
    def wait(self, seconds):
        self.now += seconds
        self.assign()

    @rule(machine=machines, is_killed=st.booleans())
    def replace_pilot(self, machine, is_killed):
        leases = [lease for lease in self.pilots[machine].leases.values() if lease.tries and is_killed]
        for lease in leases:
            self.report(machine, lease, [Verdict.KILLED if len(leases) == 1 else Verdict.KILLED_WITH_OTHERS])
        self.ledger.leave(machine)
        self.pilots[machine] = Pilot()
        self.join(machine)
        self.assign()

    @rule(machine=machines, keys=st.lists(input_keys))
    def hold_inputs(self, machine, keys):
        self.ledger.hold(machine, keys)

    @rule(machine=machines)
    def reconnect(self, machine):
        self.ledger.disconnect(machine)
        self.join(machine)
        self.assign()

    @rule()
    def replace_dispatcher(self):
        is_finished = bytes(self.results[position] for position in range(self.total))
        starts_at = max((self.now + 1 / rate for rate in (self.plan.rate, self.plan.host_rate) if rate), default=-inf)
        pauses = self.ledger.list_pauses(self.now)
        hosts = self.index_hosts(is_finished)
        self.ledger = Ledger(self.plan, is_finished, starts_at=starts_at, hosts=hosts, inputs=self.inputs)
        for host, seconds in pauses.items():
            self.ledger.pause(host, seconds, self.now)
        for machine in MACHINES:
            self.join(machine)
        self.assign()

    @invariant()
    def check(self):
        self.ledger.check_invariants()
        assert set(self.results.values()) <= {1}
        assert not self.plan.jobs or sum(bool(lease.tries) for _, lease in self.list_running()) <= self.plan.jobs

    def teardown(self):
        """Whatever has happened, the list ends once its tries succeed."""
        if not hasattr(self, "ledger"):
            return
        for _ in range(6 * self.total + 20):
            self.end_all_tries(Verdict.SUCCEEDED)
            if self.ledger.is_complete:
                break
            if not self.list_running():
                self.now = self.ledger.find_deadline(self.now)
                assert self.now < inf, "the ledger waits for nothing"
                self.assign()
        assert self.results == Counter(range(self.total))


TestHistory = History.TestCase
TestHistory.settings = settings(stateful_step_count=40)
