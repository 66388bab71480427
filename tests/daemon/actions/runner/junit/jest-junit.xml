<?xml version="1.0" encoding="UTF-8"?>
<testsuites name="jest tests" tests="3" failures="1" errors="0" time="1.729">
  <testsuite name="cart" errors="0" failures="1" skipped="1" timestamp="2026-12-30T07:04:41" time="1.591" tests="3">
    <testcase classname="cart is empty" name="cart is empty" time="0.008">
    </testcase>
    <testcase classname="cart sums &lt;prices&gt;" name="cart sums &lt;prices&gt;" time="0.01">
      <failure>Error: expect(received).toBe(expected) // Object.is equality

Expected: 3
Received: 4
    at Object.toBe (/work/js/cart.test.js:3:47)
    at Promise.then.completed (/work/node_modules/jest-circus/build/utils.js:298:28)
    at new Promise (&lt;anonymous&gt;)
    at callAsyncCircusFn (/work/node_modules/jest-circus/build/utils.js:231:10)
    at _callCircusTest (/work/node_modules/jest-circus/build/run.js:316:40)
    at _runTest (/work/node_modules/jest-circus/build/run.js:252:3)
    at _runTestsForDescribeBlock (/work/node_modules/jest-circus/build/run.js:126:9)
    at _runTestsForDescribeBlock (/work/node_modules/jest-circus/build/run.js:121:9)
    at run (/work/node_modules/jest-circus/build/run.js:71:3)
    at runAndTransformResultsToJestFormat (/work/node_modules/jest-circus/build/legacy-code-todo-rewrite/jestAdapterInit.js:122:21)
    at jestAdapter (/work/node_modules/jest-circus/build/legacy-code-todo-rewrite/jestAdapter.js:79:19)
    at runTestInternal (/work/node_modules/jest-runner/build/runTest.js:367:16)
    at runTest (/work/node_modules/jest-runner/build/runTest.js:444:34)</failure>
    </testcase>
    <testcase classname="cart discounts" name="cart discounts" time="0">
      <skipped/>
    </testcase>
  </testsuite>
</testsuites>