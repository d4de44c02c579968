// src/docs.rs appends this script to each page of the rustdoc, where a page is a module and the repository's other files are missing.
{
  const page = new URL(document.currentScript.dataset.page, "file:///src/");
  const root = document.querySelector("meta[name=rustdoc-vars]").dataset.rootPath;
  const text = document.currentScript.closest(".docblock");
  for (const image of text.querySelectorAll("img")) {
    image.replaceWith(`${image.alt} (the picture is in the repository)`);
  }
  for (const link of text.querySelectorAll("a:not([href^='#'], [href*='://'], [href*='.html'])")) {
    const { pathname, hash } = new URL(link.getAttribute("href"), page);
    if (pathname.startsWith("/docs/") && pathname.endsWith(".md")) {
      const module = pathname.replace(/(\/README)?\.md$/, "").replaceAll("-", "_");
      link.href = `${root}quorlock${module}/index.html${hash}`;
    } else {
      link.replaceWith(...link.childNodes);
    }
  }
}
