# Fetches orders, validates them, calculates the price of each one, and outputs a report.
coterie: 1
name: ETL pipeline
inputs:
  url:
    required: true
    description: URL that returns the orders as a JSON list of {id, amount}
  currency:
    default: EUR
    options: [EUR, USD]
variables:
  rates: {EUR: 1, USD: 1.08}
max_parallel: 8
timeout: 1h

steps:
  fetch:
    type: http
    url: ${{ inputs.url }}
    result: json
    timeout: 60s
    retry: {max_attempts: 5, base_delay: 500ms}

  check:
    type: data_validation
    needs: fetch
    data: ${{ steps.fetch.result }}
    schema:
      type: array
      items:
        type: object
        required: [id, amount]
        properties:
          id: {type: integer}
          amount: {type: number, minimum: 0}

  size:
    type: conditional
    needs: check
    branches:
      - name: some
        if: steps.check.result[0] != null
        then: [price]
      - name: none
        then: [nothing]

  price:
    type: map
    needs: check
    items: ${{ steps.check.result }}
    max_parallel: 4
    step:
      type: shell
      run: |
        awk -v amount="$AMOUNT" -v rate="$RATE" 'BEGIN { printf "%.2f", amount * rate }'
      env:
        AMOUNT: ${{ item.amount }}
        RATE: ${{ vars.rates[inputs.currency] }}
      result: json
      retry: 3

  nothing:
    type: process
    expression: fromJSON('[]')

  report:
    type: output
    needs: [price, nothing]
    values:
      currency: ${{ inputs.currency }}
      prices: ${{ steps.price.result || steps.nothing.result }}
