// Copies text to the clipboard, also on pages that a private network serves without TLS.

import { ApiError } from "./api.js";

export async function copyText(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text); // only in secure contexts
  const provideText = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", provideText);
  const isCopied = document.execCommand("copy");
  document.removeEventListener("copy", provideText);
  if (!isCopied) throw new ApiError("the browser refused to copy from a page without HTTPS", "select the text instead");
}
