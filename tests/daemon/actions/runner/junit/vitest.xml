<?xml version="1.0" encoding="UTF-8" ?>
<testsuites name="vitest tests" tests="3" failures="1" errors="0" time="0.803">
    <testsuite name="vi/cart.test.mjs" timestamp="2026-12-30T07:04:46.923Z" hostname="vm" tests="3" failures="1" errors="0" skipped="1" time="0.033500898">
        <testcase classname="vi/cart.test.mjs" name="cart &gt; is empty" time="0.002538207">
        </testcase>
        <testcase classname="vi/cart.test.mjs" name="cart &gt; sums &lt;prices&gt;" time="0.027303098">
            <failure message="expected 4 to be 3 // Object.is equality" type="AssertionError">
AssertionError: expected 4 to be 3 // Object.is equality

- Expected
+ Received

- 3
+ 4

 ❯ vi/cart.test.mjs:4:47
            </failure>
        </testcase>
        <testcase classname="vi/cart.test.mjs" name="cart &gt; discounts" time="0">
            <skipped/>
        </testcase>
    </testsuite>
</testsuites>
