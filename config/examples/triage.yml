# Classifies messages with a local language model. Responses must match a JSON schema, and usage is limited by a budget.
# Works with any OpenAI-compatible server, such as llama.cpp, Ollama or vLLM. If the server requires an API key, add
# `api_key_env: NAME`.
coterie: 1
name: Sort messages
inputs:
  messages: {type: array, required: true}
  server: {default: "http://127.0.0.1:11434/v1"}
  model: {default: "llama3.2"}

steps:
  sort:
    type: map
    items: ${{ inputs.messages }}
    max_parallel: 2
    step:
      type: ai
      base_url: ${{ inputs.server }}
      model: ${{ inputs.model }}
      system: You sort messages of customers.
      prompt: "Sort this message: ${{ item }}"
      temperature: 0
      json_schema:
        type: object
        required: [kind, urgent]
        additionalProperties: false
        properties:
          kind: {enum: [bug, question, praise]}
          urgent: {type: boolean}
      schema_attempts: 3
      budget: {max_tokens_total: 4000, max_requests: 5}
      heartbeat_timeout: 2m
      retry: 3

  answers:
    type: output
    needs: sort
    values:
      sorted: ${{ steps.sort.result.*.data }}
