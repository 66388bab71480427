"""Writes the repositories and runs of an organization directly into a clock, for tests and benchmarks of pages."""

import hashlib
from dataclasses import replace
from random import Random

from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.event import Event, create_signed_event
from coterie_protocols.clock.ops import Note, Op, RunFacts, RunId, Status
from coterie_protocols.identity import SigningKey
from coterie_protocols.scheduling.authority.approval import Gate
from coterie_protocols.scheduling.repositories import INDEX_TOPIC, Repository, build_topic, repository_to_notes
from coterie_protocols.scheduling.tasks.step_records import JobSteps, StepRecord, encode_steps
from coterie_protocols.workflow.blobs.document import encode_submission
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import claim, done, run_of, spec, submit

PLAN = plan_workflow("ci.yml", "on: push\njobs: {test: {runs-on: x, steps: [{run: make}]}}", event="push")
PRODUCTS = ["billing", "checkout", "search", "accounts", "mobile", "orders"]
PARTS = ["api", "web", "worker", "docs", "sdk"]
TITLES = ("Round totals to cents", "Retry failed webhooks", "Cache the price list", "Update dependencies", "Fix paging")
CAUSES = ("test_total failed: assert 11.0 == 9", "TypeError: user is undefined", "error[E0308]: mismatched types")


class Organization:
    """Appends to `events`, the log of the founder `key`. Runs start a minute apart."""

    def __init__(self, key: SigningKey, events: list[Event], blobs: FileBlobs, age_ms: int = 3_600_000) -> None:
        self.key, self.events, self.blobs = key, events, blobs
        self.now_ms = unix_ms() - age_ms
        self._heads: dict[tuple[str, int], str] = {}

    def add(self, name: str) -> Repository:
        id_, full_name = hashlib.sha256(name.encode()).hexdigest()[:16], f"acme/{name}"
        repository = Repository(id_, f"git.example.org/{full_name}", "watched", "gitea", full_name)
        repository = replace(repository, default_branch="main", member=self.key.peer_id)
        notes = {key: text for key, text in repository_to_notes(repository).items() if text}
        self._write(Note(build_topic(id_), notes), Note(INDEX_TOPIC, {id_: repository.name}))
        return repository

    def push(
        self,
        repository: Repository,
        status: Status | None = "success",
        title: str = TITLES[0],
        *,
        author: str = "ada",
        pull_request: int = 0,
        environment: str = "",
        approver: str = "",
        seconds: int = 60,
        cause: str = CAUSES[0],
    ) -> RunId:
        """Write a run with one job. Without a `status`, it waits for `approver`, by default the founder."""
        sha = hashlib.sha256(str(len(self.events)).encode()).hexdigest()[:40]
        commit: Json = {"id": sha, "message": title, "author": {"name": author}}
        before, self._heads[repository.id, pull_request] = self._heads.get((repository.id, pull_request), ""), sha
        event, ref, payload = "push", "refs/heads/main", {"before": before, "commits": [commit], "head_commit": commit}
        if pull_request:
            event, ref = "pull_request", f"refs/pull/{pull_request}/merge"
            payload = {"pull_request": {"title": title, "user": {"login": author}, "head": {"sha": sha, "ref": "fix"}}}
            self._write(Note(repository.cursor_topic, {f"pull/{pull_request}/head": sha}))
        plan = self.blobs.put(
            encode_submission(Submission(PLAN, event, payload, {}, RunMetadata(sha=sha, actor=author)))
        )
        job = "deploy" if environment else "test"
        task = replace(spec(job), environment=environment)
        if status is None:
            gate = Gate((environment,), (approver or self.key.peer_id,))
            task = replace(spec(f"{job} (...)"), job=job, deferred=True, labels=gate.to_labels())
        provenance = replace(repository.build_provenance(), is_fetched=True, pull_request=pull_request)
        facts = RunFacts(repository.name, ref, workflow=".github/workflows/ci.yml", provenance=provenance)
        run = run_of(self._write(replace(submit(task, workflow="CI"), plan=plan, facts=facts, event=event)))
        if status is not None:
            started_ms, ended_ms = self.now_ms, self.now_ms + 1000 * seconds
            reason, cause = ("exit code 1", cause) if status == "failure" else ("", "")
            step = StepRecord(1, "Run make", status, status, started_ms, ended_ms, reason, cause=cause)
            result = done(run, self._write(claim(run, job)), status, task=job)
            steps = self.blobs.put(encode_steps([JobSteps(job, (step,))]))
            self._write(replace(result, steps=steps, started_ms=started_ms, ended_ms=ended_ms), time_ms=ended_ms)
        self.now_ms += 60_000
        return run

    def fill(self, repositories: int, runs: int) -> list[Repository]:
        """Write a plausible history, in which a quarter of the repositories deploy and a tenth of the runs fail."""
        random, names = Random(1), [f"{product}-{part}" for part in PARTS for product in PRODUCTS]
        added = [self.add(names[n % len(names)] + f"-{n}" * (n >= len(names))) for n in range(repositories)]
        for _ in range(runs):
            number = random.randrange(repositories)
            pull_request = random.randrange(41, 44) if random.random() < 0.2 else 0
            environments = ("staging", "production") if number % 4 == 0 and not pull_request else ("",)
            self.push(
                added[number],
                "failure" if random.random() < 0.1 else "success",
                random.choice(TITLES),
                author=random.choice(("ada", "bert", "chen")),
                pull_request=pull_request,
                environment=random.choice(environments),
                seconds=20 + number * 37 % 400 + random.randrange(20),
                cause=random.choice(CAUSES),
            )
        return added

    def _write(self, *ops: Op, time_ms: int = 0) -> Event:
        last = self.events[-1]
        event = create_signed_event(
            self.key,
            coterie=self.events[0].cid,
            seq=last.header.seq + 1,
            prev=last.cid,
            parents=(last.cid,),
            lamport=last.header.lamport + 1,
            time_ms=time_ms or self.now_ms,
            ops=ops,
        )
        self.events.append(event)
        return event
