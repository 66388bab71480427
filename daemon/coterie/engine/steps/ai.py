"""`type: ai` steps, which query a language model on any OpenAI-compatible server."""

import json
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal

import httpx
from pydantic import BaseModel, ConfigDict, Field, field_validator, model_validator

from coterie.engine.failures import ConfigurationFailure, StepFailed, ValidationFailure
from coterie.engine.model import Json
from coterie.engine.steps.ai_response import Budget, ChatCompletion, ModelUsage, read_completion, read_stream
from coterie.engine.steps.executor import StepCall, StepExecutor
from coterie.engine.steps.http import HttpClient, build_http_failure, build_timeout
from coterie.formats.quantities import PositiveDuration
from coterie_protocols.bounded_cache import BoundedCache

if TYPE_CHECKING:
    from coterie.engine.steps.executor import Services

RESPONSE_CHARS_MAX: Final = 4 * 1024 * 1024
SCHEMA_ATTEMPTS_MAX: Final = 20
TRACKED_STEPS_MAX: Final = 10_000
"""Maximum number of failed steps whose usage is retained for their retries."""

TOKEN_LIMIT_KEY: Final = "max_tokens"
REASONING_TOKEN_LIMIT_KEY: Final = "max_completion_tokens"
"""The token limit's key for reasoning models. Their servers reject `max_tokens` with an error that names this key."""

_FENCE: Final = "```"
_NO_LIMITS: Final = Budget.model_validate({})


class Message(BaseModel):
    """A message in the conversation."""

    model_config = ConfigDict(extra="allow")

    role: Literal["system", "developer", "user", "assistant", "tool"] = Field(description="The author of the message.")
    content: str | list[dict[str, Any]] = Field(
        description="Text, or a list of content parts (text, images) in the server's format."
    )


class AiConfig(BaseModel):
    """The configuration of an `ai` step."""

    model_config = ConfigDict(extra="forbid")

    base_url: str = Field(
        description="The server's URL without /chat/completions, for example http://127.0.0.1:11434/v1."
    )
    model: str = Field(min_length=1, description="The name of the model on the server.")
    prompt: str | None = Field(None, description="The user prompt.")
    system: str | None = Field(None, description="The system prompt.")
    messages: list[Message] | None = Field(None, min_length=1, description="A full conversation, instead of `prompt`.")
    api_key_env: str | None = Field(
        None, pattern=r"^[A-Za-z_][A-Za-z0-9_]*$", description="The environment variable that contains the API key."
    )
    stream: bool = Field(True, description="Whether to stream the response. Each chunk counts as a heartbeat.")
    json_schema: dict[str, Any] | None = Field(None, description="A JSON Schema that the response must match.")
    schema_attempts: int = Field(
        3,
        ge=1,
        le=SCHEMA_ATTEMPTS_MAX,
        description="The maximum number of requests made to get a response that matches `json_schema`.",
    )
    temperature: float | None = Field(
        None, ge=0, le=10, description="The sampling temperature. Higher values make the response more random."
    )
    max_tokens: int | None = Field(None, ge=1, description="The maximum length of the response, in tokens.")
    extra: dict[str, Any] = Field(
        default_factory=dict,
        description="Additional request fields, such as top_p or seed. A null value removes the field.",
    )
    budget: Budget | None = Field(None, description="Limits on the step's requests, tokens and cost.")
    connect_timeout: PositiveDuration = Field(10.0, description="The timeout for connecting to the server.")
    read_timeout: PositiveDuration = Field(300.0, description="The maximum time to wait for data from the server.")

    @field_validator("base_url")
    @classmethod
    def _validate_url(cls, url: str) -> str:
        if not url.startswith(("http://", "https://")):
            raise ValueError(f"should start with http:// or https://, not {url!r}")
        return url.rstrip("/").removesuffix("/chat/completions")

    @field_validator("json_schema")
    @classmethod
    def _validate_schema(cls, schema: dict[str, Any] | None) -> dict[str, Any] | None:
        from coterie.engine.steps.schema_errors import check_schema

        problem = None if schema is None else check_schema(schema)
        if problem is not None:
            raise ValueError(f"is not a valid JSON Schema: {problem}")
        return schema

    @field_validator("extra")
    @classmethod
    def _validate_extra(cls, extra: dict[str, Any]) -> dict[str, Any]:
        reserved = sorted({"model", "messages", "stream"} & extra.keys())
        if reserved:
            raise ValueError(f"should not contain '{reserved[0]}', which is a separate field of the step")
        return extra

    @model_validator(mode="after")
    def _validate_prompt(self) -> "AiConfig":
        if (self.prompt is None) == (self.messages is None):
            raise ValueError("exactly one of 'prompt' and 'messages' must be given")
        if self.system is not None and self.messages is not None:
            raise ValueError("'system' requires 'prompt'; with 'messages', add a message with 'role: system' instead")
        return self

    def build_messages(self) -> list[dict[str, Json]]:
        """Return the initial messages of the conversation."""
        if self.messages is not None:
            return [message.model_dump() for message in self.messages]
        system = [] if self.system is None else [{"role": "system", "content": self.system}]
        return [*system, {"role": "user", "content": self.prompt}]


class AiExecutor(StepExecutor[AiConfig]):
    """Queries a model, repeating the request until the response matches the schema, if there is one.

    The result has `text` or `data`, and `usage`, `model` and `finish_reason`.
    """

    config_model: ClassVar[type[BaseModel]] = AiConfig

    def __init__(self, services: "Services") -> None:
        super().__init__(services)
        self._usage = BoundedCache[str, ModelUsage](TRACKED_STEPS_MAX)
        self._reasoning_models: set[str] = set()

    async def execute(self, call: StepCall[AiConfig]) -> Json:
        """Query the model and return the step's result.

        Raise BudgetUsedUp if the budget is exhausted, ValidationFailure if no response matches the schema, or
        StepFailed for a server error.
        """
        usage = self._get_usage(call.idempotency_key)
        client = await self.services.resources.get(HttpClient)
        headers = self._build_headers(call.config, call.idempotency_key)
        query = _ModelQuery(client, call, headers, usage, self._reasoning_models)
        result = await query.run()
        self._usage.discard(call.idempotency_key)
        return result

    def _get_usage(self, key: str) -> ModelUsage:
        """Return the usage of the step's previous attempts. Usage is not persisted, so a restart resets the budget."""
        return self._usage.get(key) or self._usage.put(key, ModelUsage())

    def _build_headers(self, config: AiConfig, key: str) -> dict[str, str]:
        headers = {"Content-Type": "application/json", "Accept": "text/event-stream, application/json"}
        if config.api_key_env is None:
            return headers
        secret = self.services.resources.settings.env.get(config.api_key_env, "").strip()
        if not secret:
            message = f"environment variable {config.api_key_env} (api_key_env) is not set in the engine's environment"
            raise ConfigurationFailure(message, detail="")
        return {**headers, "Authorization": f"Bearer {secret}"}


class _ModelQuery:
    """One attempt of an `ai` step. `reasoning_models` are known to require REASONING_TOKEN_LIMIT_KEY."""

    def __init__(
        self,
        client: HttpClient,
        call: StepCall[AiConfig],
        headers: dict[str, str],
        usage: ModelUsage,
        reasoning_models: set[str],
    ) -> None:
        self._reasoning_models = reasoning_models
        self._client = client
        self._call = call
        self._config = call.config
        self._headers = headers
        self._usage = usage
        self._messages = call.config.build_messages()

    async def run(self) -> Json:
        schema = self._config.json_schema
        completion = await self._complete()
        if schema is None:
            return {"text": completion.text, **self._build_metadata(completion)}
        for _ in range(self._config.schema_attempts - 1):
            data, problem = _parse_and_validate(completion.text, schema)
            if not problem:
                return {"data": data, **self._build_metadata(completion)}
            self._call.log(f"The response does not match the schema: {problem}")
            self._messages += _build_correction(completion.text, problem)
            completion = await self._complete()
        data, problem = _parse_and_validate(completion.text, schema)
        if problem:
            attempts = self._config.schema_attempts
            summary = f"none of {attempts} responses matches" if attempts > 1 else "the response does not match"
            raise ValidationFailure(f"{summary} the schema: {problem}", detail=completion.text)
        return {"data": data, **self._build_metadata(completion)}

    async def _complete(self) -> ChatCompletion:
        budget = self._config.budget or _NO_LIMITS
        chars = len(json.dumps(self._messages, ensure_ascii=False))
        self._usage.check(budget, chars)
        self._usage.requests += 1
        try:
            return await self._send(budget, chars)
        except _ReasoningLimitRequired:
            self._reasoning_models.add(self._config.model)
            return await self._send(budget, chars)

    async def _send(self, budget: Budget, chars: int) -> ChatCompletion:
        completion = ChatCompletion()
        sent = False
        try:
            async with self._client.stream(self._build_request(budget, chars)) as response:
                if not response.is_success:
                    failure = await _build_failure(response)
                    if (
                        REASONING_TOKEN_LIMIT_KEY in (failure.detail or "")
                        and self._config.model not in self._reasoning_models
                    ):
                        raise _ReasoningLimitRequired
                    raise failure
                sent = True
                completion = await self._read(response, completion)
        finally:
            if sent:  # an interrupted response is billed too
                self._usage.add(completion.usage, chars, completion.size)
        return completion

    async def _read(self, response: httpx.Response, completion: ChatCompletion) -> ChatCompletion:
        if response.headers.get("Content-Type", "").startswith("text/event-stream"):
            await read_stream(response, completion, self._call.progress, RESPONSE_CHARS_MAX)
            return completion
        return await read_completion(response, RESPONSE_CHARS_MAX)  # some servers ignore the request to stream

    def _build_request(self, budget: Budget, chars: int) -> dict[str, Any]:
        config = self._config
        limits = [
            limit for limit in (config.max_tokens, self._usage.compute_token_limit(budget, chars)) if limit is not None
        ]
        body: dict[str, Any] = {"model": config.model, "messages": self._messages, "stream": config.stream}
        if config.stream:
            body["stream_options"] = {"include_usage": True}
        if config.temperature is not None:
            body["temperature"] = config.temperature
        if limits and REASONING_TOKEN_LIMIT_KEY not in config.extra:
            body[REASONING_TOKEN_LIMIT_KEY if self._config.model in self._reasoning_models else TOKEN_LIMIT_KEY] = min(
                limits
            )
        if config.json_schema is not None:
            body["response_format"] = {
                "type": "json_schema",
                "json_schema": {"name": "answer", "schema": config.json_schema},
            }
        fields = {name: value for name, value in {**body, **config.extra}.items() if value is not None}
        return {
            "method": "POST",
            "url": f"{config.base_url}/chat/completions",
            "headers": {**self._headers, "Idempotency-Key": f"{self._call.idempotency_key}/{len(self._messages)}"},
            "content": json.dumps(fields, ensure_ascii=False).encode(),
            "timeout": build_timeout(config.connect_timeout, config.read_timeout),
        }

    def _build_metadata(self, completion: ChatCompletion) -> dict[str, Json]:
        return {
            "usage": self._usage.to_json(self._config.budget),
            "model": completion.model or self._config.model,
            "finish_reason": completion.finish_reason,
        }


class _ReasoningLimitRequired(Exception):
    """The server rejected TOKEN_LIMIT_KEY and asked for REASONING_TOKEN_LIMIT_KEY."""


async def _build_failure(response: httpx.Response) -> StepFailed:
    failure = await build_http_failure(response)
    if "insufficient_quota" in (failure.detail or ""):  # a 429 that retrying cannot fix
        failure.error_class = "permission"
    return failure


def _parse_and_validate(text: str, schema: dict[str, Any]) -> tuple[Json, str]:
    """Parse a response as JSON. Return the data and a one-line error, which is empty if the data is valid."""
    from coterie.engine.steps.schema_errors import find_schema_errors, summarize_errors

    try:
        data = json.loads(_strip_code_fence(text))
    except (ValueError, RecursionError) as error:
        return None, f"it is not JSON: {error}"
    errors = find_schema_errors(schema, data)
    return data, summarize_errors(errors) if errors else ""


def _strip_code_fence(text: str) -> str:
    """Remove the Markdown code fence that models often put around JSON."""
    text = text.strip()
    if text.startswith(_FENCE) and text.endswith(_FENCE) and "\n" in text:
        return text.partition("\n")[2].removesuffix(_FENCE)
    return text


def _build_correction(text: str, problem: str) -> list[dict[str, Json]]:
    prompt = (
        f"Your answer does not fit the JSON Schema: {problem}. Answer again, with the corrected JSON and nothing else."
    )
    return [{"role": "assistant", "content": text}, {"role": "user", "content": prompt}]
