<?xml version="1.0" encoding="UTF-8"?>
<testsuites tests="5" failures="2" errors="0" time="0.659781">
	<testsuite tests="5" failures="2" time="0.004000" name="example.org/cart" timestamp="2026-12-30T07:04:59Z">
		<properties>
			<property name="go.version" value="go1.19.8 linux/amd64"></property>
		</properties>
		<testcase classname="example.org/cart" name="TestSum/two" time="0.000000">
			<failure message="Failed" type="">=== RUN   TestSum/two&#xA;    cart_test.go:8: got 4, want 3&#xA;    --- FAIL: TestSum/two (0.00s)&#xA;</failure>
		</testcase>
		<testcase classname="example.org/cart" name="TestSum" time="0.000000">
			<failure message="Failed" type="">=== RUN   TestSum&#xA;--- FAIL: TestSum (0.00s)&#xA;</failure>
		</testcase>
		<testcase classname="example.org/cart" name="TestDiscount" time="0.000000">
			<skipped message="=== RUN   TestDiscount&#xA;    cart_test.go:10: later&#xA;--- SKIP: TestDiscount (0.00s)&#xA;"></skipped>
		</testcase>
		<testcase classname="example.org/cart" name="TestEmpty" time="0.000000"></testcase>
		<testcase classname="example.org/cart" name="TestSum/one" time="0.000000"></testcase>
	</testsuite>
</testsuites>