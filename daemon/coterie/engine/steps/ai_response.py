"""Reads complete or streamed responses of OpenAI-compatible servers, and tracks usage against a step's budget."""

import codecs
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, cast

import httpx
from pydantic import BaseModel, ConfigDict, Field, model_validator

from coterie.engine.failures import ErrorClass, StepFailed, ValidationFailure
from coterie.engine.model import Json
from coterie.engine.text_cuts import CUTS

EVENT_CHARS_MAX: Final = 4 * 1024 * 1024
DETAIL_CHARS_MAX: Final = 2000
DONE: Final = "[DONE]"
JsonObject = Mapping[str, Any]
_LINE_END: Final = re.compile("\r\n|\r|\n")
CHARS_PER_TOKEN: Final = 3
"""Used to estimate token counts if the server reports none.

English averages about four characters per token. Three overestimates the usage, so a step stops early, not late.
"""


class EventTooLarge(ValueError):
    """An event is larger than EVENT_CHARS_MAX."""


class EventStream:
    """An incremental parser for server-sent events that returns the data of each complete event.

    Event names, IDs and comments are ignored. Source: WHATWG HTML, 9.2.6 "Interpreting an event stream".
    """

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._pending: list[str] = []
        self._pending_size = 0
        self._data: list[str] = []
        self._data_size = 0
        self._started = False

    def feed(self, chunk: bytes) -> list[str]:
        """Return the data of each event that `chunk` completes. Raise EventTooLarge if an event exceeds the limit."""
        text = self._decoder.decode(chunk)
        if text and not self._started:
            self._started = True
            text = text.removeprefix("\ufeff")
        self._buffer(text)
        if not _LINE_END.search(text):
            return []
        held = "\r" if text.endswith("\r") else ""  # may be the first half of a CRLF
        *lines, last = _LINE_END.split("".join(self._pending).removesuffix(held))
        self._pending, self._pending_size = [], 0
        self._buffer(last + held)
        events: list[str] = []
        for line in lines:
            self._parse_line(line, events)
        return events

    def _buffer(self, text: str) -> None:
        self._pending.append(text)
        self._pending_size += len(text)
        if self._pending_size + self._data_size > EVENT_CHARS_MAX:
            raise EventTooLarge(f"an event exceeds {EVENT_CHARS_MAX} characters")

    def _parse_line(self, line: str, events: list[str]) -> None:
        if not line:
            if self._data:
                events.append("\n".join(self._data))
            self._data, self._data_size = [], 0
            return
        name, _, value = line.partition(":")
        if name == "data":
            self._data.append(value.removeprefix(" "))
            self._data_size += len(value)


@dataclass(slots=True)
class ChatCompletion:
    """A possibly incomplete response. `usage` holds the server's token counts, or None if it reports none."""

    chunks: list[str] = field(default_factory=list[str])
    size: int = 0
    finish_reason: str = ""
    model: str = ""
    usage: Json = None

    @property
    def text(self) -> str:
        """The text received so far."""
        return "".join(self.chunks)

    def add(self, chunk: str, chars_max: int) -> None:
        """Append a chunk. Raise ValidationFailure if the text exceeds `chars_max`."""
        self.size += len(chunk)
        if self.size > chars_max:
            raise ValidationFailure(f"the response exceeds {chars_max} characters", detail="")
        self.chunks.append(chunk)


def build_malformed_error(problem: str, text: str) -> StepFailed:
    """Build the error for a malformed response. The error is retryable, since a proxy may have sent an error page."""
    return StepFailed(f"the server's response {problem}", "server", detail=CUTS.truncate(text, DETAIL_CHARS_MAX))


async def read_completion(response: httpx.Response, chars_max: int) -> ChatCompletion:
    """Read a non-streamed response. Raise StepFailed if it is malformed or reports an error."""
    body = bytearray()
    async for chunk in response.aiter_bytes():
        body += chunk
        if len(body) > chars_max:
            raise ValidationFailure(f"the response exceeds {chars_max} bytes", detail="")
    document = _parse_object(body.decode("utf-8", "replace"))
    completion = ChatCompletion()
    choice = _apply_metadata(completion, document)
    content = _as_object(choice.get("message")).get("content")
    if not isinstance(content, str):
        refusal = _as_object(choice.get("message")).get("refusal")
        if isinstance(refusal, str):
            raise ValidationFailure(f"the model refused the request: {refusal}", detail="")
        raise build_malformed_error("has no text in choices[0].message.content", body.decode("utf-8", "replace"))
    completion.add(content, chars_max)
    return completion


async def read_stream(
    response: httpx.Response, completion: ChatCompletion, on_chunk: Callable[[str], None], chars_max: int
) -> None:
    """Read a streamed response into `completion`, passing each chunk to `on_chunk`. Raise StepFailed on errors.

    A stream that ends before the server has marked it as finished counts as a lost connection.
    """
    events = EventStream()
    done = False
    try:
        async for chunk in response.aiter_bytes():
            for data in events.feed(chunk):
                done = done or data.strip() == DONE
                if not done and data.strip():  # empty events are keep-alives
                    _apply_event(completion, data, on_chunk, chars_max)
    except EventTooLarge as error:
        raise build_malformed_error(f"is not a valid event stream: {error}", "") from None
    if not (done or completion.finish_reason):
        raise StepFailed("the response stream ended prematurely", "connection", detail=completion.text[-2000:])


def _apply_event(completion: ChatCompletion, data: str, on_chunk: Callable[[str], None], chars_max: int) -> None:
    choice = _apply_metadata(completion, _parse_object(data))
    content = _as_object(choice.get("delta")).get("content")
    if isinstance(content, str) and content:
        completion.add(content, chars_max)
        on_chunk(content)


def _apply_metadata(completion: ChatCompletion, document: JsonObject) -> JsonObject:
    """Copy the response's metadata to `completion` and return the first choice. Raise StepFailed for an error."""
    if document.get("error"):
        raise _build_server_error(document["error"])
    if isinstance(document.get("model"), str):
        completion.model = document["model"]
    if document.get("usage"):
        completion.usage = document["usage"]
    choices = document.get("choices")
    choice: JsonObject = _as_object(cast(list[object], choices)[0]) if isinstance(choices, list) and choices else {}
    if isinstance(choice.get("finish_reason"), str):
        completion.finish_reason = choice["finish_reason"]
    return choice


def _build_server_error(error: object) -> StepFailed:
    """Convert an error in the body of a 200 response to a failure."""
    details = _as_object(error)
    message = CUTS.truncate(str(details.get("message") or error), DETAIL_CHARS_MAX)
    code = details.get("code") or details.get("type")
    kind: ErrorClass = "temporary" if code in (429, "rate_limit_exceeded") else "server"
    if code in (400, "invalid_request_error", "context_length_exceeded"):
        kind = "validation"
    return StepFailed(f"the server returned an error: {message}", kind, detail="")


def _parse_object(text: str) -> JsonObject:
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        raise build_malformed_error("is not JSON", text) from None
    if not isinstance(value, dict):
        raise build_malformed_error("is not a JSON object", text)
    return cast(JsonObject, value)


def _as_object(value: object) -> JsonObject:
    return cast(JsonObject, value) if isinstance(value, dict) else {}


class BudgetUsedUp(StepFailed):
    """The step's budget allows no further requests. Retrying would not help."""

    def __init__(self, message: str) -> None:
        super().__init__(f"the step's budget is exhausted: {message}", "configuration", detail="")


class Budget(BaseModel):
    """Usage limits of a step, across all of its requests and attempts."""

    model_config = ConfigDict(extra="forbid")

    max_requests: int | None = Field(
        None, ge=1, description="The maximum number of requests, including those repeated to match the schema."
    )
    max_tokens_total: int | None = Field(
        None, ge=1, description="The maximum number of input and output tokens combined."
    )
    max_cost: float | None = Field(None, gt=0, description="The maximum cost, in the currency of the prices.")
    price_per_1k_input: float = Field(0.0, ge=0, description="The price of 1,000 input tokens.")
    price_per_1k_output: float = Field(0.0, ge=0, description="The price of 1,000 output tokens.")

    @model_validator(mode="after")
    def _validate_prices(self) -> "Budget":
        if self.max_cost is not None and not (self.price_per_1k_input or self.price_per_1k_output):
            raise ValueError("'max_cost' requires 'price_per_1k_input' or 'price_per_1k_output'")
        return self


@dataclass(slots=True)
class ModelUsage:
    """A step's usage so far. `estimated` is true if any token count was estimated from the text length."""

    requests: int = 0
    prompt_tokens: int = 0
    completion_tokens: int = 0
    estimated: bool = False

    @property
    def total_tokens(self) -> int:
        """The sum of input and output tokens."""
        return self.prompt_tokens + self.completion_tokens

    def add(self, usage: Json, prompt_chars: int, completion_chars: int) -> None:
        """Add the usage of one request, as reported by the server or else estimated from the text lengths."""
        counts = _read_token_counts(usage)
        if counts is None:
            self.estimated = True
            counts = estimate_tokens(prompt_chars), estimate_tokens(completion_chars)
        self.prompt_tokens += counts[0]
        self.completion_tokens += counts[1]

    def compute_cost(self, budget: Budget) -> float:
        """Return the cost so far, in the currency of the prices."""
        output = self.completion_tokens * budget.price_per_1k_output
        return (self.prompt_tokens * budget.price_per_1k_input + output) / 1000

    def check(self, budget: Budget, prompt_chars: int) -> None:
        """Raise BudgetUsedUp if the budget does not allow a request with a prompt of this length."""
        if budget.max_requests is not None and self.requests >= budget.max_requests:
            raise BudgetUsedUp(f"{self.requests} of {budget.max_requests} requests")
        next_tokens = estimate_tokens(prompt_chars)
        if budget.max_tokens_total is not None and self.total_tokens + next_tokens >= budget.max_tokens_total:
            raise BudgetUsedUp(
                f"{self.total_tokens} of {budget.max_tokens_total} tokens; the next prompt has about {next_tokens}"
            )
        cost = self.compute_cost(budget) + next_tokens * budget.price_per_1k_input / 1000
        if budget.max_cost is not None and cost >= budget.max_cost:
            raise BudgetUsedUp(
                f"spent {self.compute_cost(budget):g} of {budget.max_cost:g}, and the next prompt would reach the limit"
            )

    def compute_token_limit(self, budget: Budget, prompt_chars: int) -> int | None:
        """Return the maximum number of tokens for the next response, or None if there is no limit."""
        next_tokens = estimate_tokens(prompt_chars)
        limits: list[float] = []
        if budget.max_tokens_total is not None:
            limits.append(budget.max_tokens_total - self.total_tokens - next_tokens)
        if budget.max_cost is not None and budget.price_per_1k_output:
            remaining_cost = (
                budget.max_cost - self.compute_cost(budget) - next_tokens * budget.price_per_1k_input / 1000
            )
            limits.append(remaining_cost * 1000 / budget.price_per_1k_output)
        return max(1, int(min(limits))) if limits else None

    def to_json(self, budget: Budget | None) -> dict[str, Json]:
        """Return the `usage` object of the step's result."""
        usage: dict[str, Json] = {
            "requests": self.requests,
            "prompt_tokens": self.prompt_tokens,
            "completion_tokens": self.completion_tokens,
            "total_tokens": self.total_tokens,
            "estimated": self.estimated,
        }
        if budget is not None and (budget.price_per_1k_input or budget.price_per_1k_output):
            usage["cost"] = round(self.compute_cost(budget), 6)
        return usage


def estimate_tokens(chars: int) -> int:
    """Estimate the number of tokens in a text of this length."""
    return -(-chars // CHARS_PER_TOKEN)


def _read_token_counts(usage: Json) -> tuple[int, int] | None:
    if not isinstance(usage, Mapping):
        return None
    counted = cast(Mapping[str, Any], usage)
    prompt, completion = counted.get("prompt_tokens"), counted.get("completion_tokens", 0)
    if type(prompt) is not int or type(completion) is not int or prompt < 0 or completion < 0:
        return None
    return prompt, completion
